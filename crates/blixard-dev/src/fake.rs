//! A machine for tests: a temporary directory, and shell scripts in place of all programs that this thread starts.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Stdio;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use crate::home;
use crate::node::{Node, Site, Template};

pub(crate) const TEMPLATE: &str = r#"{ "system": "/nix/store/a-system", "settings": { "host": {}, "evaluation": {} }, "adapter": "_: { }" }"#;

/// A script that ends the fake container.
pub(crate) const STOP_CONTAINER: &str = r#"echo > "$MACHINE/stop""#;

/// Records the arguments, and runs the program's script. A program without a script succeeds.
const RUN: &str = r#"
run() {
    name=$1; shift
    printf '%s\000' "$*" >> "$MACHINE/$name.calls"
    [ ! -e "$MACHINE/$name.sh" ] || . "$MACHINE/$name.sh"
}
run "$0" "$@"
"#;

const DEFAULT_SCRIPTS: [(&str, &str); 5] = [
    // Each subcommand is a program of its own, such as `deploy` or `vm-list`.
    (
        "blixard",
        r#"shift 2; if [ "$1" = vm ]; then name=vm-$2; shift 2; run "$name" "$@"; else run "$@"; fi"#,
    ),
    (
        "setsid",
        r#"[ -p "$MACHINE/stop" ] || mkfifo "$MACHINE/stop"; echo 4242; read -r line < "$MACHINE/stop""#,
    ),
    ("kill", STOP_CONTAINER),
    ("pasta", r#"while [ "$1" != --pid ]; do shift; done; echo 1 > "$2"; exec tail -f /dev/null"#),
    ("git", "exit 128"),
];

thread_local! {
    static CURRENT: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// The fake of `program`, if this thread has a [`Machine`].
#[expect(clippy::disallowed_methods, reason = "replaces `program::command`")]
pub(crate) fn command(program: &OsStr) -> Option<Command> {
    let root = CURRENT.with_borrow(Clone::clone)?;
    let mut command = Command::new("sh");
    command.args(["-c", RUN]).arg(program).env("MACHINE", root).stdin(Stdio::null()).kill_on_drop(true);
    Some(command)
}

pub(crate) struct Machine {
    root: PathBuf,
    /// The daemon's socket.
    _api: UnixListener,
    _directory: TempDir,
}

impl Machine {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let root = directory.path().canonicalize().unwrap();
        home::create_private(&root.join("flake")).unwrap();
        home::create_private(&root.join("runtime/node/api")).unwrap();
        let api = UnixListener::bind(root.join("runtime/node/api/socket")).unwrap();
        CURRENT.set(Some(root.clone()));
        let machine = Self { root, _api: api, _directory: directory };
        for (name, script) in DEFAULT_SCRIPTS {
            machine.program(name, script);
        }
        machine.list(&json!([]));
        machine
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn program(&self, name: &str, script: &str) {
        fs::write(self.path(&format!("{name}.sh")), script).unwrap();
    }

    /// Sets the VMs that `blixard vm list` prints.
    pub(crate) fn list(&self, vms: &Value) {
        self.program("vm-list", &format!("echo '{}'", json!({ "vms": vms })));
    }

    /// The arguments of each call, joined with spaces.
    pub(crate) fn calls(&self, name: &str) -> Vec<String> {
        let calls = fs::read_to_string(self.path(&format!("{name}.calls"))).unwrap_or_default();
        calls.split_terminator('\0').map(str::to_owned).collect()
    }

    pub(crate) async fn node(&self, work: Option<PathBuf>) -> Node {
        let template: Template = serde_json::from_str(TEMPLATE).unwrap();
        let [flake, state, runtime, credentials] =
            ["flake", "state", "runtime", "credentials"].map(|name| self.path(name));
        Node::create(template, Site { flake, state, runtime, credentials, work }, false).await.unwrap()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

//! Turns a failure of `fetch.sh` into a cause and a fix.

use blixard_core::gitops::state::{CommitId, Obstacle};
use blixard_core::ports::git::FetchOrder;
use blixard_model::text::one_line;

use super::Printed;

const MISSING_PROGRAM: i32 = 10;
const NO_BRANCH: i32 = 12;
const TOO_LARGE: i32 = 13;
const UNSIGNED: i32 = 14;
const NO_DESCENDANT: i32 = 15;
const NOT_COPIED: i32 = 16;

const NETWORK_ERRORS: [&str; 6] =
    ["Could not resolve", "Connection refused", "timed out", "No route", "unreachable", "to connect"];

const LINE_MAX_CHARS: usize = 200;

pub(super) fn unfetched(reason: impl Into<String>, hint: impl Into<String>) -> Obstacle {
    Obstacle { commit: None, reason: reason.into(), hint: hint.into() }
}

/// `stderr` must contain no credential.
pub(super) fn of(order: &FetchOrder, status: i32, printed: &Printed<'_>, stderr: &str) -> Obstacle {
    let (name, policy) = (&order.name, &order.policy);
    let key = format!("blixard.cluster.gitops.{name}");
    let refused = |problem: String, hint: String| {
        let commit = printed.commit();
        let reason = format!("commit {} is refused: {problem}", commit.as_ref().map_or("", CommitId::short));
        Obstacle { commit, reason, hint }
    };
    match status {
        MISSING_PROGRAM => {
            let program = printed.value("missing").unwrap_or("git");
            let package = if program == "git" { "git" } else { "openssh-client" };
            unfetched(
                format!("{program} is not installed"),
                format!("install the package {package} on every builder"),
            )
        }
        TOO_LARGE => refused(
            format!("its history or its files exceed {} MiB", policy.max_size_mib),
            format!("remove the large files from the history, or raise `{key}.maxSizeMib`"),
        ),
        UNSIGNED => refused(
            if stderr.contains("ssh") || stderr.contains("No principal matched") {
                "its signature is not from a key in `signers`".to_owned()
            } else {
                "it has no SSH signature".to_owned()
            },
            "push a commit that one of `signers` has signed: `git -c gpg.format=ssh commit -S --allow-empty`"
                .to_owned(),
        ),
        NO_DESCENDANT => refused(
            format!(
                "it does not descend from the last accepted commit, {}",
                order.ancestor.as_ref().map_or("", CommitId::short)
            ),
            format!("if the force push was intended, run `blixard gitops sync {name} --force`"),
        ),
        NOT_COPIED => unfetched(
            format!("cannot copy the commit to the Nix store: {}", cause(stderr)),
            "check the free space and `systemctl status nix-daemon` on the builder",
        ),
        _ if status == NO_BRANCH || stderr.contains("couldn't find remote ref") => unfetched(
            format!("the repository has no branch {}", policy.branch),
            format!("push the branch, or correct `{key}.branch`"),
        ),
        _ => of_transport(order, &key, stderr),
    }
}

fn of_transport(order: &FetchOrder, key: &str, stderr: &str) -> Obstacle {
    let has = |texts: &[&str]| texts.iter().any(|text| stderr.contains(text));
    let secret = order.policy.credential_secret.as_ref();
    let set = |form: &str| match secret {
        Some(secret) => format!("give it read access, or run `blixard secret set {secret}` with {form}"),
        None => format!("set `{key}.credentialSecret`"),
    };
    let host =
        order.policy.remote().and_then(|remote| remote.authority.rsplit('@').next()).unwrap_or_default();
    if has(&["Host key verification failed"]) {
        let hint = format!(
            "check the key that `ssh-keyscan` prints with the server's admin, and set `{key}.knownHosts`"
        );
        unfetched(format!("the SSH host key of {host} is not in `knownHosts`"), hint)
    } else if has(&["mismatched algorithms", "repository's object format"]) {
        unfetched(
            "the repository uses SHA-256, and Nix needs SHA-1",
            "push the files to a repository with the object format SHA-1",
        )
    } else if has(&["Load key "]) {
        let hint = secret.map_or_default(|secret| format!("run `blixard secret set {secret} < KEY_FILE`"));
        unfetched("the credential is not a private SSH key without a passphrase", hint)
    } else if has(&["Permission denied ("]) {
        unfetched(format!("{host} rejected the SSH key"), set("another private key"))
    } else if has(&["Authentication failed", "could not read Username", "error: 401", "error: 403"]) {
        let problem = if secret.is_some() { "rejected the credential" } else { "requires a credential" };
        unfetched(format!("{host} {problem}"), set("`USER:TOKEN`"))
    } else if has(&NETWORK_ERRORS) {
        unfetched(
            format!("cannot reach {host}: {}", cause(stderr)),
            format!("check the server, and `{key}.url`"),
        )
    } else if has(&["certificate"]) {
        let hint = "add the server's certificate authority to the system's on every builder";
        unfetched(format!("cannot verify {host}: {}", cause(stderr)), hint)
    } else {
        let hint = format!("check `{key}.url`, and that the credential may read that repository");
        unfetched(format!("git failed: {}", cause(stderr)), hint)
    }
}

/// The first line that names a cause.
fn cause(stderr: &str) -> String {
    let mut lines = stderr.lines().map(str::trim).filter(|line| !line.is_empty());
    let line =
        lines.clone().find(|line| !line.to_lowercase().starts_with("warning:")).or_else(|| lines.next());
    let line = line.unwrap_or("no message").trim_start_matches("fatal: ").trim_start_matches("error: ");
    let line = line
        .strip_prefix("unable to access '")
        .and_then(|rest| rest.split_once("': "))
        .map_or(line, |(_, rest)| rest);
    one_line(line).chars().take(LINE_MAX_CHARS).collect()
}

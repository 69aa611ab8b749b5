//! One node follows a repository that has more than plain files.

use super::expect;
use crate::forge::Forge;
use crate::ingress::apply;
use crate::runners::Runner;
use crate::scenario::Context;

const INCOMPLETE: &str = r"printf 'version https://git-lfs.github.com/spec/v1\noid sha256:%064d\nsize 8\n' 0 >logo.png
git init -q theme; git -C theme commit -q --allow-empty -m theme";

const WITH_INPUT: &str = r#"rm -rf theme; git add -A
echo "{ inputs.vms.url = \"git+$url?ref=main\"; outputs = { vms, ... }: { inherit (vms) microvms; }; }" >flake.nix
GIT_SSH_COMMAND='ssh -i /root/deploy_key -o StrictHostKeyChecking=accept-new' \
  nix --extra-experimental-features 'nix-command flakes' --option flake-registry '' flake lock"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [host, other] = &context.hosts()?;
    host.install_blixard(&binaries)?;
    let forge = Forge::start(other)?;
    host.set_secret("admin/key", &forge.key("deploy_key")?)?;
    let declare = |name, keys: &str| {
        apply(
            host,
            &format!(
                r#"gitops.infra = {{ {} user = "admin"; prune = true; directory = "./"; {keys} }};"#,
                forge.access(name)?
            ),
        )
    };
    let sync = |status, text| expect(host, "blixard gitops sync --timeout 90s", status, text);
    let push = |script| {
        forge.push(
            "infra",
            &[Runner { name: "web", build: "", script, spec: "replicas = 1; update.minHealthyMs = 0;" }],
            "web",
        )
    };
    let replicas = |count| host.await_success(&format!("test $(blixard vm list -q | wc -l) = {count}"));
    push("exec sleep infinity")?;
    declare("infra", "")?;
    sync(0, "deployed")?;
    expect(host, "blixard secret delete admin/key", 6, "credential of a Git repository")?;

    expect(host, "blixard vm scale web 2", 0, "GitOps undoes this")?;
    forge.push_with("infra", INCOMPLETE, "-m pictures")?;
    sync(0, "as pointers, such as logo.png, and submodules are deployed empty, such as theme")?;
    replicas(2)?;
    push("exec sleep 9999")?;
    sync(0, "deployed")?;
    replicas(1)?;

    forge.push_with("private", "cp ../infra/flake.nix .", "-m vms")?;
    forge.push_with("infra", &format!("url={}\n{WITH_INPUT}", forge.url("private")), "-m input")?;
    sync(7, "it needs SSH")?;
    declare("infra", "credentialForInputs = true;")?;
    sync(0, "deployed")?;

    other.shell(
        "export GIT_DEFAULT_HASH=sha256; git init -qb main /root/new; git init -q --bare /home/git/new.git",
    )?;
    forge.push_with("new", "touch flake.nix", "-m new")?;
    declare("new", "")?;
    sync(7, "uses SHA-256").map(drop)
}

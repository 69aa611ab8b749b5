import shlex

HOOK = r"printf 'HTTP/1.1 204 No Content\r\n\r\n'; timeout 2 cat >> /root/messages"
GIT = "git -C /root/infra -c user.name=Tester -c user.email=tester@example.test -c gpg.format=ssh"
SSH = "ssh -i /root/key -o StrictHostKeyChecking=accept-new -o BatchMode=yes"


def push(flags):
    machine.succeed(f"{GIT} commit --allow-empty {flags}")
    machine.succeed(f"{GIT} -c core.sshCommand='{SSH}' push ssh://git@127.0.0.1:2222/srv/infra.git main")


machine.wait_for_unit("blixardd.service")
machine.wait_for_open_port(2222)
for command in [
    "git init --bare -b main /srv/infra.git && git init -b main /root/infra && cp -L /etc/infra/flake.nix /root/infra/",
    "ssh-keygen -t ed25519 -N '' -f /root/signer && ssh-keygen -t ed25519 -N '' -f /root/key",
    "install -D -m 644 /root/key.pub /home/git/.ssh/authorized_keys && cp /root/signer.pub /root/infra/",
    f"chown -R git /srv/infra.git && {SSH} -p 2222 git@127.0.0.1 git --version",
    "ssh-keyscan -p 2222 -t ed25519 127.0.0.1 | grep -v '^#' > /root/infra/host.pub",
    f"{GIT} add . && nix flake lock /root/infra && {GIT} add .",
    f"echo {shlex.quote(HOOK)} > /root/hook",
    'systemd-run -E PATH="$PATH" "$(command -v socat)" TCP-LISTEN:8000,bind=127.0.0.1,fork "EXEC:sh /root/hook"',
    "blixard secret set admin/key < /root/key && echo http://127.0.0.1:8000/hook | blixard secret set admin/hook",
]:
    machine.succeed(command)

with subtest("the cluster deploys a signed commit by itself"):
    push("-S/root/signer -m signed")
    machine.succeed("blixard cluster apply /root/infra", timeout=600)
    machine.wait_until_succeeds("blixard gitops list | grep -E ' (deploying|deployed|[a-z]*-failed) '", timeout=1200)
    machine.succeed("blixard gitops sync && blixard vm list | grep -w healthy", timeout=1200)

with subtest("an unsigned commit is refused and reported"):
    machine.succeed("blixard notification test ops")
    push("-m unsigned")
    machine.wait_until_succeeds("grep 'PROBLEM: repository infra: .* no SSH signature' /root/messages", timeout=120)
    machine.fail("blixard gitops sync")
    assert "no SSH signature" in machine.succeed("blixard status")
    machine.fail("blixard secret delete admin/hook")

with subtest("a signed commit resolves the problem"):
    push("-S/root/signer -m 'signed again'")
    machine.succeed("blixard gitops sync", timeout=1200)
    machine.wait_until_succeeds("grep 'RESOLVED: repository infra' /root/messages", timeout=120)

with subtest("an update of the node leaves the guest running"):
    machine.succeed("blixard node update --all --min-healthy 2s -- systemctl restart blixardd", timeout=300)

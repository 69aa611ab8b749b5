//! The command lines that the manual of the last release shows must keep parsing.

use std::ffi::OsString;

const RELEASED: &str = "
--socket /s -o table status
--output wide status --socket /s
status -o json
deploy
deploy .#web --take-over --dry-run -L --show-trace --override-input a ./a --override-input b ./b
deploy --prune --print-build-logs --impure
deploy --override-input a ./a github:o/r#nixosConfigurations.web
vm list --tenant shop --node a --status failed --stale
vm show shop/web --stale
vm explain web --stale
vm start web --no-wait
vm stop web --no-wait
vm restart web --no-wait
vm history web
vm delete web --no-wait --volumes --dry-run --confirm
vm logs web -f -n 5 -t
vm logs web --follow --lines 5 --timestamps
vm console web
volume list --tenant shop --stale
volume import web:var.img /disk.img --replace
volume delete db:data --instance 3 --dry-run --confirm --no-wait
volume forget db:data --dry-run --confirm
volume forget shop/db
node list --stale
node cordon a
node uncordon 2
node drain a --deadline 90s --max-parallel 2 --no-wait
node lost a --confirm --force
node remove a --no-wait
cluster init
cluster token create
cluster token create --ttl 1d --role server --role host --role builder
cluster preemption on
cluster preemption off
cluster status --digest
rebalance --dry-run --max-parallel 2 --no-wait
rebalance --stop
events --after 120 --vm web --node a
events --since 2/120
watch --after 2/120 --vm web --node a
watch --since 120
gc --dry-run --keep 3 --node a
completions bash
completions zsh
completions fish
man /dir
";

#[test]
fn released_command_lines_still_parse() {
    for line in RELEASED.trim().lines() {
        let args: Vec<OsString> = std::iter::once("blixard").chain(line.split(' ')).map(Into::into).collect();
        if let Err(error) = crate::usage::parse(&args, None) {
            panic!("{line}: {error}");
        }
    }
}

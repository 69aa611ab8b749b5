#!/bin/sh
# Fetches a branch into an empty repository, verifies its newest commit, and copies that to the Nix store.
# Prints lines of KEY VALUE. The exit status tells what is wrong; failure.rs has the list.
set -eu
nix=$1 url=$2 branch=refs/heads/$3 ancestor=$4 limit=$5 known=$6 probes=$7

for program in git ${HOSTS:+ssh} ${SIGNERS:+ssh-keygen}; do
  command -v "$program" >/dev/null || { echo "missing $program"; exit 10; }
done

found() {
  echo "commit $1"
  case " $known " in *" $1 "*) exit 0 ;; esac
}

probe() {
  status=0
  listed=$(timeout 30 git ls-remote -- "$url" "$branch") || status=$?
  [ "$status" != 124 ] || echo "Connection timed out after 30 s" >&2
  [ "$status" = 0 ] || exit 11
  # The pattern also matches longer names.
  commit=$(echo "$listed" | while read -r hash name; do [ "$name" != "$branch" ] || echo "$hash"; done)
  [ -n "$commit" ] || exit 12
  found "$commit"
}

[ -z "$probes" ] || probe
git init --quiet --initial-branch=unused /tmp/repository
cd /tmp/repository
# The history arrives as one file, so the kernel ends a download that exceeds the limit.
status=0
(ulimit -f $((limit / 512)) && git -c fetch.unpackLimit=1 fetch --quiet --no-tags --no-auto-gc -- "$url" "$branch:refs/heads/source") || status=$?
if [ "$(du -sb .git/objects | cut -f 1)" -ge "$limit" ]; then
  [ -n "$probes" ] || probe
  exit 13
fi
[ "$status" = 0 ] || exit 11
commit=$(git rev-parse --verify 'refs/heads/source^{commit}')
found "$commit"

if [ -n "${SIGNERS:-}" ]; then
  git -c gpg.ssh.allowedSignersFile="$SIGNERS" -c gpg.openpgp.program=false -c gpg.x509.program=false \
    -c gpg.minTrustLevel=fully verify-commit "$commit" || exit 14
fi
[ -z "$ancestor" ] || git merge-base --is-ancestor "$ancestor" "$commit" || exit 15
# A small history can hold huge files. The repository's own attributes must not hide them from the count.
mkdir -p .git/info
echo '* -export-ignore -export-subst' >.git/info/attributes
[ "$(git archive "$commit" | head -c $((limit + 1)) | wc -c)" -le "$limit" ] || exit 13
rm .git/info/attributes

# git quotes unusual names, so each is one line.
git grep -lIE '^oid sha256:[0-9a-f]{64}$' "$commit" | head -n 1 | cut -d : -f 2- | while read -r name; do printf 'pointer %s\n' "$name"; done
git ls-tree -r "$commit" | while read -r mode _ _ name; do [ "$mode" != 160000 ] || { printf 'submodule %s\n' "$name"; break; }; done
echo "count $(git rev-list --count "$commit")"
git log -1 --format='time %ct%nsubject %<(200,trunc)%s' "$commit"
# This reads no Nix code, so a flake cannot name the credential as its input.
tree=$("$nix" --extra-experimental-features 'nix-command flakes' --option use-registries false --option flake-registry '' \
  flake prefetch --json "git+file:///tmp/repository?ref=refs/heads/source&rev=$commit") || exit 16
echo "tree $tree"

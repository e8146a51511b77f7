#!/bin/sh
# Passes the output of cargo on, and fails if a crate had warnings. Cargo repeats them for a crate that is already built.
# As in compile.sh, lints are errors with one version of Rust only.
said=$(cat)
printf '%s\n' "$said"
linted=$(sed -n 's/^LINTED_RUST=//p' "$(dirname "$0")/compile.sh")
case "$(rustc --version)" in
"rustc $linted."*) ! printf '%s\n' "$said" | grep -q ' generated [0-9]* warning' ;;
esac

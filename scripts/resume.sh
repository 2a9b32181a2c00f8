#!/usr/bin/env bash
# Runs make targets in order, and continues after one that fails. A later run with the same source omits the
# targets that passed. It also sets PASSED to the tests of the target that did, separated by |.
# Usage: scripts/resume.sh STATE_DIRECTORY TARGET...
set -uo pipefail
cd "$(dirname "$0")/.."
root=$1
shift

source_hash=$({ git rev-parse 'HEAD^{tree}' && git diff HEAD && git ls-files -z --others --exclude-standard | xargs -0r cat; } | sha256sum) ||
  { echo "cannot identify the source: run this in a Git checkout" >&2; exit 2; }
state=$root/${source_hash:0:16}
mkdir -p "$state"
find "$root" -mindepth 1 -maxdepth 1 ! -path "$state" -exec rm -r {} +
trap 'echo "interrupted; run the same command to resume" >&2; exit 130' INT TERM

failed=()
for target in "$@"; do
  log=$state/$target.log start=$SECONDS
  if [ -e "$state/$target.passed" ]; then
    echo "== $target passed earlier"
    continue
  fi
  echo "== $target (output in $log)"
  touch "$log"
  passed=$(sed -n 's/^--- PASS: \(Test[A-Za-z0-9_]*\) .*/\1/p' "$log" | sort -u | paste -sd '|')
  if "${MAKE:-make}" --no-print-directory "$target" PASSED="$passed" 2>&1 | tee -a "$log" | { grep --line-buffered -E '^(--- |FAIL|panic:|make)' || true; }; then
    touch "$state/$target.passed"
  else
    failed+=("$target")
  fi
  echo "== $target took $((SECONDS - start)) s"
done

if [ "${#failed[@]}" -gt 0 ]; then
  echo "failed: ${failed[*]}. The output is in $state. Run the same command to repeat only what failed." >&2
  exit 1
fi
rm -r "$root"
echo "== passed in $((SECONDS / 60)) min $((SECONDS % 60)) s"

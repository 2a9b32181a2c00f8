#!/usr/bin/env bash
# Checks that scripts/lint-scripts.sh accepts good new files and rejects a bad one of each kind, in a repository
# that has only the console and the linters' settings.
# Usage: scripts/deps.sh lint && scripts/lint-scripts-test.sh
set -euo pipefail
cd "$(dirname "$0")/.."

console=internal/console/assets
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cp -r --parents scripts/lint-scripts.sh tools/lint "$console" "$work"
grep "^$console/" tools/lint/exempt.txt >"$work/tools/lint/exempt.txt"
cd "$work"
unset GIT_DIR GIT_INDEX_FILE GIT_WORK_TREE # a Git hook sets them
git init --quiet

# rejects FILE CODE writes its input to the new FILE, and expects the linters to fail with the finding CODE.
rejects() {
  local output
  cat >"$1"
  if output=$(scripts/lint-scripts.sh 2>&1) || [[ $output != *"$1"*"$2"* ]]; then
    printf 'the linters did not reject %s with %s:\n%s\n' "$1" "$2" "$output" >&2
    exit 1
  fi
  rm "$1"
}

rejects scripts/unquoted SC2086 <<'END'
#!/bin/sh
rm $1
END

rejects "$console/pages/unused.js" no-unused-vars <<'END'
const unused = 1;
END

rejects "$console/pages/mistyped.js" TS2345 <<'END'
import { useState } from "../lib/hooks.js";

/** @param {string} name */
export const useCount = (name) => useState(0)[1](name);
END

cat >"$console/pages/good.js" <<'END'
import { useQuery } from "../api.js";
import { useState } from "../lib/hooks.js";
import { html } from "../ui.js";

/** @param {{service: string}} props */
export function Good({ service }) {
  const [count, setCount] = useState(0);
  const query = useQuery("ServiceAPIService/ExplainService", { service });
  return html`<button onClick=${() => setCount(count + 1)}>${query.data?.name ?? document.title} ${uPlot.fmtNum(count)}</button>`;
}
END
scripts/lint-scripts.sh

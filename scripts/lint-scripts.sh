#!/usr/bin/env bash
# Runs ShellCheck on shell scripts, and ESLint and a check of JSDoc types on the console's source. It covers
# every file that Git does not ignore, except those in tools/lint/exempt.txt.
# Usage: scripts/deps.sh lint && scripts/lint-scripts.sh
set -euo pipefail
cd "$(dirname "$0")/.."

cache=${XDG_CACHE_HOME:-${HOME:-}/.cache}/fairlead-dev
export PATH="$PATH:$cache/bin" NODE_PATH=$cache/lint/node_modules
console=internal/console/assets
exempt_list=tools/lint/exempt.txt
shebang='^#!.*[/ ](ba|da)?sh( |$)'

is_shell_script() {
  [[ $1 != *.sh && $1 != *.bash ]] || return 0
  local first_line=
  read -r -n 100 first_line <"$1" || true # the file may have no newline
  [[ $first_line =~ $shebang ]]
}

# check_types works on a copy of the console. tsc also reports the errors of files that are only imported, so the
# exempt ones are marked there. The minified libraries are replaced by their type declarations.
check_types() (
  copy=$(mktemp -d)
  trap 'rm -r "$copy"' EXIT
  root=$copy/$console
  mkdir -p "$root" && cp -r "$console/." "$root" && rm -r "${root:?}/lib" && cp -r tools/lint/types/. "$root" || exit
  ln -s "$NODE_PATH" "$copy/node_modules"
  for file in "${!exempt[@]}"; do
    [[ $file != "$console"/* ]] || sed -i '1i // @ts-nocheck' "$copy/$file"
  done
  cd "$copy" && "$NODE_PATH/.bin/tsc" --project "$console" --pretty false
)

declare -A exempt
while IFS= read -r file; do
  if [ ! -f "$file" ]; then
    echo "$file does not exist; remove it from $exempt_list" >&2
    exit 1
  fi
  exempt[$file]=1
done < <(grep -v '^#' "$exempt_list")

mapfile -d '' files < <(git ls-files -z --cached --others --exclude-standard)
wait $! # fails if Git did

scripts=() sources=()
for file in "${files[@]}"; do
  [[ -f $file && -z ${exempt[$file]:-} ]] || continue
  case $file in
    "$console"/lib/*) ;;
    "$console"/*.js | "$console"/*.mjs) sources+=("$file") ;;
    *) ! is_shell_script "$file" || scripts+=("$file") ;;
  esac
done

status=0
if [ "${#scripts[@]}" -gt 0 ]; then
  shellcheck --external-sources -- "${scripts[@]}" || status=1
fi
if [ "${#sources[@]}" -gt 0 ]; then
  "$NODE_PATH/.bin/eslint" --config tools/lint/eslint.config.cjs --max-warnings 0 "${sources[@]}" || status=1
  check_types || status=1
fi
exit "$status"

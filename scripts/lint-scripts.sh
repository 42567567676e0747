#!/usr/bin/env bash
# Lints the repository's scripts: shellcheck for shell, ruff for Python, and mypy for Python that is not a test.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh

# These scripts are older than the checks, and exempt from them.
exempt=(
  .ci/run
  scripts/{chaos,demo,lib,need,soak,test}.sh
  crates/commands/tamada-ctl/tests/cases/record.py
)

shell=() python=() typed=()
while IFS= read -r -d '' file; do
  if [[ " ${exempt[*]} " == *" $file "* || ! -f $file ]]; then continue; fi
  interpreter=''
  if [ -x "$file" ]; then read -r interpreter <"$file" || true; fi
  if [[ $file == *.py || $interpreter == '#!'*python* ]]; then
    python+=("$file")
    if [[ $file != */tests/* ]]; then typed+=("$file"); fi
  elif [[ $file == *.sh || $interpreter == '#!'*sh ]]; then
    shell+=("$file")
  fi
done < <(find . \( -name .git -o -name target \) -prune -o -type f -printf '%P\0')

shellcheck --external-sources "${shell[@]}"

if [ ${#python[@]} -gt 0 ]; then
  linters=${CARGO_TARGET_DIR:-target}/python-linters
  if ! [ -x "$linters/bin/mypy" ] || ! [ -d "$linters/psycopg" ]; then
    # mypy needs the types of psycopg, which the benchmark imports.
    python3 -m pip install --quiet --upgrade --target "$linters" ruff==0.17.8 mypy==2.5.0 psycopg==3.3.11
  fi
  "$linters/bin/ruff" check --no-cache "${python[@]}"
  if [ ${#typed[@]} -gt 0 ]; then
    PYTHONPATH=$linters python3 -m mypy --strict --scripts-are-modules --cache-dir "$linters/cache" "${typed[@]}"
  fi
fi
say "${#shell[@]} shell and ${#python[@]} Python scripts pass."

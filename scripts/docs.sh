#!/usr/bin/env bash
# What `make docs` runs: builds the manual into target/book, and first installs mdBook into the cache if it is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo

PATH=$PATH:$cache/mdbook/bin
have mdbook || cargo install --locked --debug --version 0.5.2 --root "$cache/mdbook" mdbook
mdbook build
# mdBook writes README.md as index.html, but does not change the links to it.
find target/book -name '*.html' -exec sed -i 's/README\.html/index.html/g; s/SUMMARY\.html[^"]*"/toc.html"/g' {} +
say "The manual is in target/book/index.html"

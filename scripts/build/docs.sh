#!/bin/sh
# Builds the manual as a site with a search into target/manual, and the Rust SDK's rustdoc into target/manual/sdk.
# mdBook stays beside the compiled dependencies (scripts/build/compiled.sh). With micromamba it is a download; otherwise cargo compiles it.
set -eu
cd "$(dirname "$0")/../.."
version=0.5.2
tools=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/mdbook-$version
download() {
    command -v micromamba >/dev/null &&
        micromamba create --yes --quiet --root-prefix "$tools/mamba" --prefix "$tools/env" --override-channels --channel conda-forge "mdbook=$version"
}
[ -x "$tools/env/bin/mdbook" ] || download ||
    cargo install --locked --debug --no-default-features --features search --root "$tools/env" "mdbook@$version"

out=$PWD/target/manual
staged=$(mktemp -d)
trap 'rm -rf "$staged"' EXIT
cp -r docs "$staged/src"
mv "$staged/src/book.toml" "$staged"
sed 's,](docs/,](,g' CHANGELOG.md >"$staged/src/CHANGELOG.md"
printf '\n[Changelog](CHANGELOG.md)\n' >>"$staged/src/SUMMARY.md"
sed -i 's,](\.\./\.\./CHANGELOG,](../CHANGELOG,g' "$staged"/src/*/*.md
# The tutorial follows the README's quick start.
sed -e '/^## Guarantees/,$d' -e 's,](docs/,](,g' README.md >"$staged/src/quick-start.md"
sed -i '/](index\.md)/a\  - [Quick start](quick-start.md)' "$staged/src/SUMMARY.md"
sed -i 's,\.\./README\.md#quick-start,quick-start.md#quick-start,' "$staged"/src/*.md "$staged"/src/*/*.md
sed -i 's,the SDK.s own guide and reference,[&](../sdk/hourhand_sdk/index.html),' "$staged/src/handlers/rust.md"
scripts/build/copy-examples.sh "$staged/src"
# mdBook leaves out Markdown files that aren't in the contents.
find "$staged/src/examples" -name README.md -exec sh -c 'mv "$1" "${1%.md}.txt"' sh {} \;
sed -i -E 's,\]\(\.\./(\.\./(examples|monitoring|lua|wit)[/)]),](\1,g' "$staged"/src/*/*.md
# A link to any other file of the source becomes that file's path.
# shellcheck disable=SC2016 # backticks of Markdown
sed -i -E -e 's,\[`?([^]`]+)`?\]\(\.\./\.\./(([^)#]*/)?\1)(#[^)]*)?\),`\2`,g' \
    -e 's,\[([^]]+)\]\(\.\./\.\./([^)#]+)[^)]*\),\1 (`\2` in the source),g' "$staged"/src/*/*.md
# A warning means that a page lost text, for example to an HTML tag.
if ! warnings=$(MDBOOK_LOG=warn "$tools/env/bin/mdbook" build --dest-dir "$out" "$staged" 2>&1) || [ -n "$warnings" ]; then
    echo "docs: $warnings" >&2
    exit 1
fi

RUSTDOCFLAGS=--deny=warnings cargo doc --quiet --locked --no-deps --package hourhand-sdk --package hourhand-jobs --all-features --target-dir "$staged/target"
cp -r "$staged/target/doc" "$out/sdk"
rm -f "$out/sdk/.lock"
echo "docs: open $out/index.html"

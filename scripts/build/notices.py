#!/usr/bin/env python3
"""Writes the notices of the third parties in the binary, the engines and the manual into a directory.

usage: scripts/build/notices.py RUST_TARGET DIR
"""

import json
import re
import shutil
import subprocess
import sys
import sysconfig
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NOTICE_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
INTRODUCTION = """\
Hourhand contains work of the third parties below. Each text follows the list of the parts that it applies to.
THIRD-PARTY-RUST.html has the notices of Rust's standard library. SQLite and IANA's time zones are in the public domain.

lib/hourhand/engines has the JavaScript and Python interpreters as machine code. These projects have their source,
and the notices of the libraries in them:
https://github.com/bytecodealliance/ComponentizeJS, https://github.com/bytecodealliance/StarlingMonkey and
https://github.com/bytecodealliance/componentize-py
StarlingMonkey contains SpiderMonkey, under MPL-2.0: https://mozilla.org/MPL/2.0/

The .deb and the tarball have the manual in html/.
It has scripts and styles of mdBook, in source form, under MPL-2.0: https://mozilla.org/MPL/2.0/
The licences of its fonts are in html/fonts. Each icon of Font Awesome carries its own notice.
"""


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def standard_text(expression: str, holders: str, texts: Path) -> str:
    """The first licence that an SPDX expression offers, from the texts that come with Rust."""
    files = [texts / f"{name}.txt" for name in re.split(" OR |/", expression)[0].split(" WITH ")]
    if " AND " in expression or not all(file.is_file() for file in files):
        sys.exit(f"notices: {texts} has no text of '{expression}', for {holders}: add it in {__file__}")
    return "\n".join(file.read_text("utf-8") for file in files).replace("<year> <copyright holders>", holders)


def crates(target: str, texts: Path) -> Iterator[tuple[str, str]]:
    """Each notice of each crate that is linked into the binary, after the crate's name."""
    selection = ["--package=hourhand", f"--target={target}", "--edges=normal,no-proc-macro"]
    tree = output("cargo", "tree", "--locked", "--prefix=none", *selection)
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"))
    for crate in metadata["packages"]:
        name = f"{crate['name']} v{crate['version']}"
        if crate["source"] is None or name not in linked:
            continue
        part = f"{name} ({crate['license']})"
        # Subdirectories have the notices of code that the crate has taken from others.
        paths = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
        files = [path for path in paths if NOTICE_FILE.match(path.name) and path.is_file()]
        for file in files:
            yield part, file.read_text("utf-8", errors="replace")
        if not files:
            holders = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
            yield part, standard_text(crate["license"] or "", holders, texts)


def others(texts: Path) -> Iterator[tuple[str, str]]:
    """The same for the parts that Cargo doesn't list."""
    yield "the interfaces of WASI", (ROOT / "wit/wasi/LICENSE").read_text("utf-8")
    yield "time zone names of the Unicode CLDR", standard_text("Unicode-3.0", "Unicode, Inc.", texts)
    yield "clipboard.js, in the manual", standard_text("MIT", "Zeno Rocha", texts)
    yield "elasticlunr, in the manual", standard_text("MIT", "2017 Oliver Nightingale, Wei Song", texts)
    yield "mark.js, in the manual", standard_text("MIT", "2014-2018 Julian Kühnel", texts)
    yield "highlight.js, in the manual", (ROOT / "runner/packaging/highlight.js.LICENSE").read_text("utf-8")


def engines(texts: Path) -> Iterator[tuple[str, str]]:
    """The same for the main parts of the engines."""
    for name in ("ComponentizeJS", "StarlingMonkey", "componentize-py", "wasi-libc"):
        yield f"{name}, in the engines", standard_text("Apache-2.0 WITH LLVM-exception", name, texts)
    yield "OpenSSL, in the engines", standard_text("Apache-2.0", "OpenSSL", texts)
    yield "CPython, in the engines", Path(sysconfig.get_path("stdlib"), "LICENSE.txt").read_text("utf-8")


def main(target: str, out: Path) -> None:
    rust = Path(output("rustc", "--print=sysroot").strip()) / "share/doc/rust"
    texts = rust / "licenses"
    if not texts.is_dir():
        sys.exit(f"notices: {texts} is missing: build the packages with a Rust toolchain from rustup")
    parts: defaultdict[str, set[str]] = defaultdict(set)
    for part, text in [*crates(target, texts), *others(texts), *engines(texts)]:
        parts[text.strip("\n")].add(part)
    sections = sorted("\n".join(["=" * 80, *sorted(names), "-" * 80, text, ""]) for text, names in parts.items())
    (out / "THIRD-PARTY.txt").write_text("\n".join([INTRODUCTION, *sections]), "utf-8")
    shutil.copyfile(rust / "COPYRIGHT-library.html", out / "THIRD-PARTY-RUST.html")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]))

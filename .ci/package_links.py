#!/usr/bin/env python3
"""Checks that the pages of the three published packages link only to published files.

tests/tidy checks the same links and their headings in the checkout, which has more files.
"""

import posixpath
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# The directory of each package, and the other package to which its pages may link. Such links are
# resolved by src/manual.js in the manual, and by crates.io in a README. The manual itself
# must have all that a deployment with an anchor needs, so it may not link to `anchors`.
COMPANIONS = {".": "cli", "cli": ".", "anchors": "."}
CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)#]+)")


def main() -> None:
    packages = {directory: packaged_files(directory) for directory in COMPANIONS}
    problems: list[str] = []
    for directory, files in packages.items():
        pages = sorted(file for file in files if file.endswith(".md"))
        links = [(page, target) for page in pages for target in targets(page)]
        if not links:
            problems.append(f"found no links in the package in {directory}")
        allowed = files | packages[COMPANIONS[directory]]
        for page, target in links:
            if target not in allowed:
                problems.append(f"{page} links to {target}, which is not published with it")
        outside = sum(target not in files for _, target in links)
        print(f"{directory}: {len(links)} links, of which {outside} leave the package")
    if problems:
        sys.exit("\n".join(problems))


def packaged_files(directory: str) -> set[str]:
    """Returns the files of a package, relative to the root of the checkout."""
    name = "quorate" if directory == "." else f"quorate-{directory}"
    command = ["cargo", "package", "--list", "--allow-dirty", "--package", name]
    listing = subprocess.check_output(command, cwd=ROOT / directory, text=True)
    return {posixpath.normpath(f"{directory}/{file}") for file in listing.splitlines()}


def targets(page: str) -> Iterator[str]:
    """Yields the files to which a page links, relative to the root of the checkout."""
    for target in LINK.findall(CODE_BLOCK.sub("", (ROOT / page).read_text())):
        if "://" not in target:
            yield posixpath.normpath(posixpath.join(posixpath.dirname(page), target))


if __name__ == "__main__":
    main()

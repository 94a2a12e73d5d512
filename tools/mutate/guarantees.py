"""Finds the files that ARCHITECTURE.md lists under "Where the guarantees are enforced"."""

import re
from pathlib import Path

HEADING = "## Where the guarantees are enforced"


def files(tree: Path) -> set[str]:
    """Returns the path of each listed file, relative to `tree`. Exits if one does not exist."""
    page = (tree / "ARCHITECTURE.md").read_text()
    if HEADING not in page:
        raise SystemExit(f'ARCHITECTURE.md has no heading "{HEADING}"')
    section = page.split(HEADING)[1].split("\n## ")[0]

    found = set()
    for line in section.splitlines():
        if not line.startswith("|"):
            continue
        last_cell = line.split("|")[-2]
        for pattern in re.findall(r"`([^`]+)`", last_cell):
            for name in expand(pattern):
                found |= sources(tree, tree / "src" / name)
    return found


def expand(pattern: str) -> list[str]:
    """Expands `a/{b,c}.rs` to `a/b.rs` and `a/c.rs`, as a shell does."""
    match = re.fullmatch(r"(.*)\{(.*)\}(.*)", pattern)
    if not match:
        return [pattern]
    before, choices, after = match.groups()
    return [before + choice + after for choice in choices.split(",")]


def sources(tree: Path, path: Path) -> set[str]:
    """Returns the file at `path`, or all Rust files below it."""
    if not path.exists():
        raise SystemExit(f"ARCHITECTURE.md lists {path.relative_to(tree)}, which does not exist")
    paths = path.rglob("*.rs") if path.is_dir() else [path]
    return {source.relative_to(tree).as_posix() for source in paths}

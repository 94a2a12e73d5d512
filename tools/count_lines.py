#!/usr/bin/env python3
"""Prints the lines of code that each Cargo feature compiles, for the table in the README.

It follows the `mod` declarations from src/lib.rs, as on Linux, and counts the lines of those files
that are neither blank nor comments. A `cfg` on any other item is not evaluated.
"""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TABLE = (ROOT / "Cargo.toml").read_text().split("[features]")[1].split("\n[")[0]
FEATURES = {
    name: re.findall(r'"(.*?)"', values)
    for name, values in re.findall(r"^([\w-]+) = (.*)", TABLE, re.MULTILINE)
}
MODULE = re.compile(r"^((?:#\[.*\n)*)(?:pub\S* |pub\(.*\) )?mod (\w+)(;| \{)", re.MULTILINE)


def main() -> None:
    print(f"{'no feature':16}{count(ROOT / 'src/lib.rs', set()):8,}")
    for name in FEATURES:
        total = count(ROOT / "src/lib.rs", enabled_by([name]))
        implied = count(ROOT / "src/lib.rs", enabled_by(FEATURES[name]))
        print(f"{name:16}{total:8,} in all, of which it adds {total - implied:,}")


def enabled_by(names: list[str]) -> set[str]:
    """Returns the features among `names`, and those that they enable."""
    own = {name for name in names if name in FEATURES}
    return own.union(*(enabled_by(FEATURES[name]) for name in own))


def count(file: Path, features: set[str]) -> int:
    """Returns the lines of code of a module and of its enabled submodules."""
    text = file.read_text()
    directory = file.parent if file.name in ("lib.rs", "mod.rs") else file.with_suffix("")
    total = code_lines(text)
    for module in MODULE.finditer(text):
        attributes, name, ending = module.groups()
        conditions = re.findall(r"#\[cfg\((.*)\)\]", attributes)
        is_enabled = all(holds(condition, features) for condition in conditions)
        if ending == ";" and is_enabled:
            paths = [file.parent / path for path in re.findall(r'#\[path = "(.*)"\]', attributes)]
            paths += [directory / f"{name}.rs", directory / name / "mod.rs"]
            total += count(next(path for path in paths if path.exists()), features)
        elif ending != ";" and not is_enabled:
            total -= code_lines(text[module.start() : text.index("\n}", module.start()) + 2])
    return total


def code_lines(text: str) -> int:
    lines = (line.strip() for line in text.splitlines())
    return sum(1 for line in lines if line and not line.startswith("//"))


def holds(condition: str, features: set[str]) -> bool:
    """Evaluates the condition of a `cfg` attribute."""
    true = {"unix", 'target_os = "linux"', *(f'feature = "{name}"' for name in features)}
    # Each stack entry has an operator, and the values of its operands so far.
    stack: list[tuple[str, list[bool]]] = [("all", [])]
    for token in re.findall(r'\w+\(|\)|\w+(?: = "[^"]*")?', condition):
        if token.endswith("("):
            stack.append((token[:-1], []))
        elif token == ")":
            operator, values = stack.pop()
            results = {"all": all(values), "any": any(values), "not": not any(values)}
            stack[-1][1].append(results[operator])
        else:
            stack[-1][1].append(token in true)
    return all(stack[0][1])


if __name__ == "__main__":
    main()

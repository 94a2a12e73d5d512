"""Prints the manifest of a package that enables every feature that this tree enables.

Cargo compiles a dependency, and everything above it, once for each set of its features. With this
package among its members, the workspace of the previous release selects the same features as this
tree, and so reuses its build. The package itself has no code.

Reads the output of `cargo metadata --no-deps` from standard input.
"""

import json
import sys
from dataclasses import dataclass, field

HEADER = """\
[package]
name = "shared-features"
version = "0.0.0"
edition = "2024"

[lib]
path = "lib.rs"
test = false
doctest = false
bench = false
"""


@dataclass
class Dependency:
    """The union of the workspace's requirements for one crate on one platform."""

    version: str
    has_default_features: bool = False
    features: set[str] = field(default_factory=set)


def main() -> None:
    dependencies: dict[tuple[str, str], Dependency] = {}
    for package in json.load(sys.stdin)["packages"]:
        # An entry such as "rustix/net" enables a feature of a dependency.
        implied = [
            entry.split("/") for entries in package["features"].values() for entry in entries
        ]
        for declared in package["dependencies"]:
            if declared["source"] is None or declared["kind"] == "build":
                continue
            name = declared["name"]
            platform = declared["target"] or "cfg(all())"
            merged = dependencies.setdefault((platform, name), Dependency(declared["req"]))
            merged.has_default_features |= declared["uses_default_features"]
            merged.features.update(declared["features"])
            merged.features.update(entry[1] for entry in implied if entry[:-1] == [name])

    print(HEADER)
    # Development dependencies select features, but are not compiled for a package without tests.
    for (platform, name), dependency in sorted(dependencies.items()):
        print(f"[target.'{platform}'.dev-dependencies.{name}]")
        print(f"version = {json.dumps(dependency.version)}")
        print(f"default-features = {json.dumps(dependency.has_default_features)}")
        print(f"features = {json.dumps(sorted(dependency.features))}\n")


if __name__ == "__main__":
    main()

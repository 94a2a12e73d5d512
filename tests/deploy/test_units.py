"""Verifies every systemd unit in the repository, including those in code blocks of the pages."""

import re
import subprocess
import tempfile
import textwrap
import unittest
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
KINDS = ("service", "socket", "timer", "path", "mount", "automount", "swap", "slice", "target")


def units() -> Iterator[tuple[str, str]]:
    """Yields the name and the text of each unit."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).splitlines():
        path = ROOT / name
        if path.suffix[1:] in KINDS:
            yield name, path.read_text()
        elif path.suffix == ".md" and path.exists():
            yield from units_in_page(name, path.read_text())


def units_in_page(name: str, page: str) -> Iterator[tuple[str, str]]:
    for number, block in enumerate(re.findall(r"(?ms)^ *```[^\n]*\n(.*?)^ *```", page)):
        text = textwrap.dedent(block)
        for kind in KINDS:
            if f"[{kind.title()}]" in text.splitlines():
                yield f"{name}-{number}.{kind}", text


def problems(name: str, text: str) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, Path(name).name)
        # systemd requires that programs exist, and the user installs these.
        copy.write_text(re.sub(r"/usr/local/bin/\S+", "/bin/true", text))
        command = ["systemd-analyze", "verify", "--man=no", copy]
        result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    # Most mistakes are only warnings, and those of the machine's own units are mixed with them.
    messages = (result.stdout + result.stderr).splitlines()
    found = [line for line in messages if result.returncode != 0 or copy.name in line]
    if result.returncode != 0:
        found.append(f"systemd-analyze has exited with {result.returncode}")

    # Two processes would set up the credentials at once, which can fail the start (systemd issue
    # 33953). Only recent releases of systemd warn of this.
    settings = dict(re.findall(r"(?m)^(\w+)=(.*)$", text))
    has_credentials = any("Credential" in key for key in settings)
    if settings.get("Type", "simple") == "simple" and "ExecStartPost" in settings:
        if has_credentials:
            found.append("ExecStartPost with credentials needs Type=exec")
    return found


class Units(unittest.TestCase):
    def test_every_unit_is_valid(self) -> None:
        found = dict(units())
        self.assertIn("cli/systemd/quorate.service", found)
        self.assertIn("docs/deploy/orders.service", found)
        for name, text in found.items():
            with self.subTest(name):
                self.assertEqual(problems(name, text), [])

    def test_mistakes_in_a_page_are_found(self) -> None:
        mistakes = {
            "Restrat=always": "Restrat",
            "ExecStop=/no/such/program": "/no/such/program",
            "ExecStartPost=/bin/true\nLoadCredential=secret:/etc/secret": "Type=exec",
        }
        for lines, message in mistakes.items():
            page = f"```sh\nls\n```\n\n```ini\n[Service]\nExecStart=/bin/true\n{lines}\n```\n"
            [(name, text)] = units_in_page("page.md", page)
            self.assertIn(message, "\n".join(problems(name, text)))


if __name__ == "__main__":
    unittest.main()

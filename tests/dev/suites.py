"""Reads tests/suites.toml, which says when and how each test runs."""

import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

FILE = Path(__file__).resolve().parent.parent / "suites.toml"
Weight = Literal["light", "heavy", "alone"]


@dataclass(frozen=True)
class Suites:
    """Each field holds beginnings of `PROGRAM::TEST`. The file explains them."""

    check: tuple[str, ...]
    slow: tuple[str, ...]
    long: tuple[str, ...]
    versions: tuple[str, ...]
    alone: tuple[str, ...]
    heavy: tuple[str, ...]

    @staticmethod
    def read() -> "Suites":
        return Suites(**{name: tuple(entries) for name, entries in tomllib.loads(FILE.read_text()).items()})

    def includes(self, suite: str, test: str) -> bool:
        if suite == "all" or test.startswith(self.check):
            return True
        if suite == "check":
            return not test.startswith(self.slow + self.long)
        return test.startswith(self.versions) or not test.startswith(self.long)

    def weight(self, test: str) -> Weight:
        return "alone" if test.startswith(self.alone) else "heavy" if test.startswith(self.heavy) else "light"

    def stale_entries(self, tests: Iterable[str]) -> list[str]:
        """The entries that match no test. A renamed test would otherwise leave its suite unnoticed."""
        names = list(tests)
        entries = self.check + self.slow + self.long + self.versions + self.alone + self.heavy
        return [entry for entry in entries if not any(name.startswith(entry) for name in names)]

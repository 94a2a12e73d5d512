"""Assertions, polling and subprocesses, for the other modules."""

import subprocess
from time import monotonic as now, sleep

TIMEOUT_SECONDS = 120


class Failure(Exception):
    """A guarantee was violated, or a step of a test did not complete."""


def require(condition, message):
    """Fails with `message` unless `condition` is true."""
    if not condition:
        raise Failure(message)


def until(seconds, condition, interval=0.1):
    """Polls `condition` until it is true or `seconds` have passed, and returns its last value."""
    deadline = now() + seconds
    while not (result := condition()) and now() < deadline:
        sleep(interval)
    return result


def wait_for(what, condition):
    """Returns the value of `condition` once it is true. Fails if that takes too long."""
    result = until(TIMEOUT_SECONDS, condition, interval=0.05)
    require(result, f"timed out after {TIMEOUT_SECONDS} s waiting for {what}")
    return result


def stays(seconds, condition):
    """Returns whether `condition` is true at every poll for `seconds`."""
    return not until(seconds, lambda: not condition())


def run(*command, stdin=None):
    """Runs a command that must succeed."""
    subprocess.run([str(word) for word in command], input=stdin, text=True, check=True)

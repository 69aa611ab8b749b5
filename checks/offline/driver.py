"""The subset of the NixOS test driver that `checks/nixos` needs, for machines that are entered with a command.

    driver.py TEST NAME=MACHINE...

Each MACHINE is a JSON object. `enter` is the command prefix that runs a command on the machine. Writing 1 to the file
`end` kills the machine. TEST runs as under the NixOS driver: each machine is a variable with its name, `succeed` returns
standard output, and a `subtest` prints its name before it runs.
"""

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Callable


class Machine:
    def __init__(self, name: str, enter: list[str], end: str) -> None:
        self.name = name
        self.enter = enter
        self.end = end

    def execute(self, command: str, timeout: float = 900) -> tuple[int, str]:
        words = [*self.enter, "bash", "-c", f"set -euo pipefail; {command}"]
        done = subprocess.run(words, stdout=subprocess.PIPE, text=True, timeout=timeout, check=False)
        return done.returncode, done.stdout

    def succeed(self, command: str, timeout: float = 900) -> str:
        status, said = self.execute(command, timeout)
        assert status == 0, f"{self.name}: `{command}` failed with {status}: {said}"
        return said

    def fail(self, command: str, timeout: float = 900) -> str:
        status, said = self.execute(command, timeout)
        assert status != 0, f"{self.name}: `{command}` succeeded: {said}"
        return said

    def wait_until_succeeds(self, command: str, timeout: float = 900) -> str:
        end = time.monotonic() + timeout
        while True:
            status, said = self.execute(command, timeout)
            if status == 0:
                return said
            assert time.monotonic() < end, f"{self.name}: `{command}` fails still with {status}: {said}"
            time.sleep(1)

    def wait_for_unit(self, unit: str, timeout: float = 900) -> None:
        self.wait_until_succeeds(f"systemctl is-active {unit}", timeout)

    def wait_for_open_port(self, port: int, addr: str = "localhost", timeout: float = 900) -> None:
        self.wait_until_succeeds(f": < /dev/tcp/{addr}/{port}", timeout)

    def crash(self) -> None:
        with open(self.end, "w", encoding="ascii") as file:
            file.write("1")


def retry(condition: Callable[[bool], bool], timeout: float = 900) -> None:
    """Waits until `condition` holds. Its argument tells whether this attempt is the last."""
    end = time.monotonic() + timeout
    while not condition(last := time.monotonic() >= end):
        assert not last, f"the condition does not hold after {timeout} s"
        time.sleep(1)


@contextlib.contextmanager
def subtest(name: str):
    print(f"subtest: {name}", flush=True)
    begun = time.monotonic()
    yield
    print(f"{time.monotonic() - begun:.0f} s", flush=True)


def main() -> None:
    test, *named = sys.argv[1:]
    machines = dict(one.split("=", 1) for one in named)
    words = {name: Machine(name, **json.loads(machine)) for name, machine in machines.items()}
    with open(test, encoding="utf-8") as file:
        code = compile(file.read(), test, "exec")
    exec(code, {**words, "retry": retry, "subtest": subtest})  # noqa: S102


main()

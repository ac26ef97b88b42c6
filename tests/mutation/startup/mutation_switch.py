"""The part of mutation testing that runs inside the product's processes.

Programs that a test starts inherit the active mutant and the file of probes from the environment.
"""

import marshal
import mmap
import os
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path


class Switch:
    """A probe returns its value. It sets its mutant's byte in `hits` if the value would change."""

    def __init__(self, mutant_count=0):
        self.active = int(os.environ.get("MUTATION_ACTIVE", "-1"))
        self.hits = bytearray(mutant_count)

    def activate(self, number):
        self.active, os.environ["MUTATION_ACTIVE"] = number, str(number)

    def share_hits(self, path):
        os.environ["MUTATION_HITS"] = str(path)
        with Path(path).open("r+b") as file:
            self.hits = mmap.mmap(file.fileno(), 0)

    def is_active(self, number):
        return number == self.active

    def reached(self, number, value):
        self.hits[number] = 1
        return value

    def true(self, number, value):
        try:
            return self.reached(number, value) if value else value
        except TypeError:  # an SQL expression has no truth value
            return self.reached(number, value)

    def false(self, number, value):
        return value or self.reached(number, value)

    def caught(self, number, classes):
        return self.reached(number, classes) if isinstance(sys.exception(), classes) else classes


SWITCH = Switch()


def install():
    mutant_count, modules = marshal.loads(Path(os.environ["MUTATION_CODE"]).read_bytes())
    SWITCH.hits = bytearray(mutant_count)
    if path := os.environ.get("MUTATION_HITS"):
        SWITCH.share_hits(path)
    execute_normally = SourceFileLoader.exec_module

    def exec_module(loader, module):
        if code := modules.get(loader.path):
            module._mutation_switch = SWITCH
            exec(marshal.loads(code), vars(module))
        else:
            execute_normally(loader, module)

    SourceFileLoader.exec_module = exec_module

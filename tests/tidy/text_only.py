"""Checks that commits change only strings, comments and docstrings in Python and Rust files.

python -m tests.tidy.text_only COMMIT...
"""

import ast
import re
import subprocess
import sys

_RUST_TEXT = re.compile(
    r"""//[^\n]*|r(#*)".*?"\1|(b?)"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.[^']*)'""", re.DOTALL
)


class _WithoutText(ast.NodeTransformer):
    """Removes docstrings and blanks strings. An f-string keeps its expressions, in any order."""

    def visit_Expr(self, node):
        is_docstring = isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)
        return None if is_docstring else self.generic_visit(node)

    def visit_Constant(self, node):
        return ast.Constant("") if isinstance(node.value, str) else node

    def visit_JoinedStr(self, node):
        fields = [each for each in node.values if isinstance(each, ast.FormattedValue)]
        return ast.JoinedStr(sorted(fields, key=ast.dump)) if fields else ast.Constant("")


def code_of(path, text):
    """Returns the file's code without its text, in a form that formatting does not change."""
    if not path.endswith(".rs"):
        return ast.dump(_WithoutText().visit(ast.parse(text)))
    code = _RUST_TEXT.sub(_blank, text)
    return re.sub(r"[\s,{}]", "", code)  # rustfmt adds commas and braces when it wraps a line


def _blank(found):
    if found[0].startswith("//"):
        return ""
    return found[0] if found[0].startswith("'") or found[2] else '""'


def _git(*arguments):
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=False).stdout


def main(commits):
    changed = 0
    for commit in commits:
        sources = ("*.py", "*.pyi", "*.rs")
        paths = _git("diff", "--name-only", f"{commit}^", commit, "--", *sources).split()
        for path in paths:
            before, after = (_git("show", f"{each}:{path}") for each in (f"{commit}^", commit))
            if code_of(path, before) != code_of(path, after):
                print(f"{commit}: code changed in {path}")
                changed += 1
        print(f"{commit}: {len(paths)} files compared")
    return 1 if changed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

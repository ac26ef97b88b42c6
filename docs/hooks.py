"""MkDocs hooks that assemble the site's pages before `make docs` builds it.

The Markdown files are written to be read in the repository, so some link to files outside `docs/`.
Pages and pictures among those go under `repository/`; a link to any other file becomes plain text.
A line `<!-- generated: NAME -->` is replaced with a reference that is generated from the code.
"""

import inspect
import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import tallystick
from tallystick.async_client import AsyncClient
from tallystick.base.async_core import AsyncCore
from tallystick.base.method_groups import groups_of
from tallystick_cli.command_table import load, panels

_DOCS: Final = Path(__file__).resolve().parent
_ROOT: Final = _DOCS.parent
_LINK: Final = re.compile(r"\[([^\]]*)\]\((?![a-z]+:|#)([^)#\s]+)(#[^)\s]*)?\)")
_MARKER: Final = re.compile(r"^<!-- generated: (\w+) -->$", re.MULTILINE)
_PICTURE_SUFFIXES: Final = (".png", ".svg")
_CLIENTS: Final = ("AsyncClient", "Client")
# Search ranks by title, so class names and design records would otherwise outrank the guides.
_LOW_RANK_PAGES: Final = ("internals/", "reference/python-", "repository/")
_LOW_RANK_BOOST: Final = 0.2


def on_pre_build(config: Mapping[str, Any]) -> None:
    """Copies every page, and the pages and pictures it links to, into the site's source folder."""
    target = Path(config["docs_dir"])
    shutil.rmtree(target)
    files = sorted(_DOCS.rglob("*.md"))
    for file in files:  # grows while it is read
        path = target / _site_path(file)
        path.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix in _PICTURE_SUFFIXES:
            shutil.copyfile(file, path)
            continue
        text = _relink(file, files)
        text = _MARKER.sub(lambda marker: "\n".join(_GENERATORS[marker[1]]()), text)
        path.write_text(text, encoding="utf-8")


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:  # noqa: ANN401 - MkDocs' own
    """Lowers the search rank of internals and of the generated Python reference."""
    if page.file.src_uri.startswith(_LOW_RANK_PAGES):
        page.meta["search"] = {"boost": _LOW_RANK_BOOST}
    return markdown


def _site_path(page: Path) -> Path:
    if page.is_relative_to(_DOCS):
        return page.relative_to(_DOCS)
    return "repository" / page.relative_to(_ROOT)


def _relink(page: Path, files: list[Path]) -> str:
    """Returns the page with links for the site, and adds linked pages and pictures to `files`."""

    def replace(link: re.Match[str]) -> str:
        path = (page.parent / link[2]).resolve()
        if not path.exists():
            return link[0]  # MkDocs reports it
        if path.suffix not in {".md", *_PICTURE_SUFFIXES}:
            return link[1]
        if path not in files:
            files.append(path)
        relative = os.path.relpath(_site_path(path), _site_path(page).parent)
        return f"[{link[1]}]({relative}{link[3] or ''})"

    return _LINK.sub(replace, page.read_text(encoding="utf-8"))


def _client() -> Iterator[str]:
    groups = groups_of(AsyncClient)
    filters = f"filters: ['!^_', '!^({'|'.join(groups)})$']"
    yield from _document("AsyncClient", f"{filters}, {_inherited_from(AsyncCore)}")
    yield from _document("Client", "members: false")
    for name, kind in sorted(groups.items()):
        yield f"## client.{name}\n\n::: {kind.__module__}.{kind.__name__}\n    options:"
        yield "      {show_root_heading: false, show_root_toc_entry: false, heading_level: 3,"
        yield "       inherited_members: true, merge_init_into_class: false}\n"


def _exported(*, errors: bool) -> Iterator[str]:
    for name in sorted(set(tallystick.__all__) - {"__version__", *_CLIENTS}, key=str.lower):
        value = getattr(tallystick, name)
        if errors == (inspect.isclass(value) and issubclass(value, Exception)):
            yield from _document(name, "show_bases: true" if errors else "")


def _inherited_from(base: type) -> str:
    return f"inherited_members: {[name for name in vars(base) if not name.startswith('_')]}"


def _document(name: str, options: str) -> Iterator[str]:
    home = vars(tallystick)["_HOMES"][name]
    yield f"::: {home}.{name}\n    options: {{{options}}}\n"


def _commands() -> Iterator[str]:
    for title, panel in panels().items():
        yield f"## {title}\n"
        for name in panel:
            yield from _command(load(name), f"tallystick {name}", "###")


def _command(command: Any, path: str, heading: str) -> Iterator[str]:  # noqa: ANN401 - typer's own
    if command.hidden:
        return
    yield f"{heading} {path}\n\n{_escape(inspect.cleandoc(command.help or ''))}\n"
    subcommands = getattr(command, "commands", {})
    if not subcommands or command.invoke_without_command:
        usage = command.collect_usage_pieces(command.context_class(command))
        yield f"```\n{path} {' '.join(usage)}\n```\n"
    if shown := [each for each in command.params if not each.hidden]:
        yield "| parameter | description | default |\n|---|---|---|"
        yield from map(_parameter, shown)
        yield ""
    for name, each in subcommands.items():
        yield from _command(each, f"{path} {name}", "####")


def _parameter(parameter: Any) -> str:  # noqa: ANN401 - as above
    names = [*parameter.opts, *parameter.secondary_opts]
    if parameter.param_type_name == "argument":
        names = [(parameter.metavar or parameter.name).upper()]
    default = getattr(parameter.default, "value", parameter.default)
    is_shown = default and default is not True and isinstance(default, str | int | float | Path)
    cells = (
        ", ".join(f"`{name}`" for name in names),
        _escape(" ".join((parameter.help or "").split())).replace("|", r"\|"),
        "required" if parameter.required else f"`{default}`" if is_shown else "",
    )
    return f"| {' | '.join(cells)} |"


def _escape(text: str) -> str:
    """Escapes `<` outside code spans, where Markdown would read it as HTML."""
    return re.sub(r"(`[^`]*`)|<", lambda found: found[1] or "&lt;", text)


_GENERATORS: Final[Mapping[str, Callable[[], Iterator[str]]]] = {
    "client": _client,
    "commands": _commands,
    "errors": lambda: _exported(errors=True),
    "types": lambda: _exported(errors=False),
}

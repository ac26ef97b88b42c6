"""Where an export of finished days goes: a directory, or a prefix in an S3-compatible bucket."""

import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Final, Protocol

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.errors.missing_extras import not_installed
from tallystick.texts.text_files import atomic_replace, locked

_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]+://")
_S3_URL: Final = re.compile(r"s3://([A-Za-z0-9][\w.-]*(?:/(?!\.\.?(?:/|$))[^/?#\s]+)*)/?")
_CONNECT_TIMEOUT_S: Final = 10
_REQUEST_TIMEOUT_S: Final = 60
_ADVICE: Final = {
    "NO_SUCH_BUCKET": "Create the bucket first.",
    "NETWORK_CONNECTION": "Check AWS_ENDPOINT_URL, and that the server is running.",
}
_DEFAULT_ADVICE: Final = (
    "Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and that the bucket exists and "
    "may be listed, read and written."
)


class Store(Protocol):
    """Files by their relative names, with `/` as the separator."""

    location: str

    def lock(self) -> AbstractContextManager[None]:
        """Keeps other exports out, where that is possible."""

    def sizes(self) -> dict[str, int]:
        """Lists all files, with their sizes in bytes."""

    def read(self, name: str) -> bytes: ...

    def replace(self, name: str) -> AbstractContextManager[Path]:
        """Yields a temporary path, which replaces the file whole if the `with` body succeeds."""


def is_url(location: str) -> bool:
    return _URL.match(location) is not None


def open_store(location: str) -> Store:
    """Opens a directory or `s3://BUCKET/PREFIX`.

    Raises:
        InvalidArgument: The URL is of another form.
    """
    if not is_url(location):
        return _Directory(Path(location))
    if found := _S3_URL.fullmatch(location):
        return _Bucket(found[1])
    raise InvalidArgument(  # without the URL, which may contain a password
        "Invalid URL in --out.",
        advice="Expected s3://BUCKET/PREFIX. Pass the server and the credentials in "
        "AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
    )


class _Directory:
    def __init__(self, root: Path) -> None:
        self._root = root
        self.location = str(root)

    def lock(self) -> AbstractContextManager[None]:
        self._root.mkdir(parents=True, exist_ok=True)
        return locked(self._root.joinpath("export"))

    def sizes(self) -> dict[str, int]:
        files = (each for each in self._root.rglob("*") if each.is_file())
        return {each.relative_to(self._root).as_posix(): each.stat().st_size for each in files}

    def read(self, name: str) -> bytes:
        return self._root.joinpath(name).read_bytes()

    def replace(self, name: str) -> AbstractContextManager[Path]:
        self._root.joinpath(name).parent.mkdir(parents=True, exist_ok=True)
        return atomic_replace(self._root.joinpath(name))


class _Bucket:
    def __init__(self, root: str) -> None:
        try:
            import pyarrow.fs  # noqa: PLC0415 - an extra, and slow to load
        except ModuleNotFoundError as error:
            raise not_installed("Parquet", error, "export") from error
        self._arrow, self._root, self.location = pyarrow, root, f"s3://{root}"
        setting = os.environ.get
        with self._translate_errors():
            self._files = pyarrow.fs.S3FileSystem(
                endpoint_override=setting("AWS_ENDPOINT_URL_S3") or setting("AWS_ENDPOINT_URL"),
                region=setting("AWS_REGION") or setting("AWS_DEFAULT_REGION"),
                connect_timeout=_CONNECT_TIMEOUT_S,
                request_timeout=_REQUEST_TIMEOUT_S,
            )

    def lock(self) -> AbstractContextManager[None]:
        return nullcontext()

    def sizes(self) -> dict[str, int]:
        everything = self._arrow.fs.FileSelector(self._root, allow_not_found=True, recursive=True)
        with self._translate_errors():
            found = self._files.get_file_info(everything)
        return {x.path.removeprefix(f"{self._root}/"): x.size for x in found if x.is_file}

    def read(self, name: str) -> bytes:
        with self._translate_errors(), self._files.open_input_file(f"{self._root}/{name}") as file:
            return bytes(file.read())

    @contextmanager
    def replace(self, name: str) -> Iterator[Path]:
        with tempfile.TemporaryDirectory() as home:
            new = Path(home, "new")
            yield new
            # A single write, because closing the stream publishes it even after an interruption.
            with (
                self._arrow.memory_map(str(new)) as source,
                self._translate_errors(),
                self._files.open_output_stream(f"{self._root}/{name}", compression=None) as target,
            ):
                target.write(source.read_buffer())

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Reports only an error's code, because the server's text may contain credentials."""
        try:
            yield
        except (OSError, self._arrow.ArrowException) as error:
            found = re.search(r"AWS Error ([A-Z_]+)", str(error))
            code = found[1] if found else "UNKNOWN"
            raise ConfigurationError(
                f"Failed to export to {self.location}: S3 error {code}.",
                advice=_ADVICE.get(code, _DEFAULT_ADVICE),
            ) from None

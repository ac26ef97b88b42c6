"""Lets generated code load with the SDK's oldest protobuf and grpcio: `lower_versions.py FOLDER`.

protoc makes its output require protoc's own versions. The grpcio-tools of the oldest versions
cannot be installed beside a node's dependencies, but generates the same code apart from these
numbers. The installation test at the SDK's lower bounds checks that this is still so.
"""

import re
import sys
from pathlib import Path
from typing import Final

PROTOBUF: Final = "6.31.1"
GRPCIO: Final = "1.76.0"
_REPLACEMENTS: Final = {
    r"(?<=Protobuf Python Version: )[\d.]+": PROTOBUF,
    r"(?<=Domain\.PUBLIC,\n    )\d+,\s+\d+,\s+\d+": PROTOBUF.replace(".", ",\n    "),
    r"(?<=GRPC_GENERATED_VERSION = ')[\d.]+": GRPCIO,
}

if __name__ == "__main__":
    for path in Path(sys.argv[1]).rglob("*_pb2*.py"):
        code = path.read_text(encoding="utf-8")
        for pattern, version in _REPLACEMENTS.items():
            code = re.sub(pattern, version, code)
        path.write_text(code, encoding="utf-8")

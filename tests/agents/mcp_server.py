"""An MCP server on standard input and output, with one tool."""

import json
import sys

TOOL = {"name": "notches", "description": "Counts notches.", "inputSchema": {"type": "object"}}
RESULT = "seventeen notches"


def result_of(request):
    if request["method"] == "initialize":
        return {
            "protocolVersion": request["params"]["protocolVersion"],
            "capabilities": {"tools": {}},
            "serverInfo": {"name": "stick", "version": "1"},
        }
    return {
        "tools/list": {"tools": [TOOL | {"annotations": {"readOnlyHint": True}}]},
        "tools/call": {"content": [{"type": "text", "text": RESULT}]},
    }.get(request["method"], {})


if __name__ == "__main__":
    for message in map(json.loads, sys.stdin):
        if "id" in message:
            reply = {"jsonrpc": "2.0", "id": message["id"], "result": result_of(message)}
            print(json.dumps(reply), flush=True)

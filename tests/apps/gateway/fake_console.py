"""Takes the place of the console's process, and describes each request that it gets."""

import json
import os
import socket
import socketserver
import sys
import threading
from http.server import BaseHTTPRequestHandler


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.path == "/console/exit":
            os._exit(3)
        self.send_response(303 if self.path == "/console/redirect" else 200)
        for header in ("set-cookie a=1", "set-cookie b=2", "location /console/"):
            self.send_header(*header.split())
        if self.path in {"/console/broken", "/console/endless"}:
            self.send_header("transfer-encoding", "chunked")
            self.end_headers()
            self.wfile.write(b"6\r\nfirst\n\r\n")
            if self.path == "/console/endless":
                self.rfile.read()
            self.close_connection = True
            return
        headers = [[name.lower(), value] for name, value in self.headers.items()]
        process = {"pid": os.getpid(), "nice": os.nice(0), "listen": message["settings"]["listen"]}
        request = {"path": self.path, "headers": headers, "body": body.hex()}
        data = json.dumps(process | request | {"socket": self.request.getsockname()}).encode()
        self.send_header("content-length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    message = json.loads(sys.stdin.readline())
    server = socketserver.ThreadingUnixStreamServer("", Handler, bind_and_activate=False)
    server.socket, server.daemon_threads = socket.socket(fileno=message["socket"]), True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    os.write(0, b"{}\n")
    sys.stdin.read()

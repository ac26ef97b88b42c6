"""An OpenID Connect provider that can fail and lie."""

import json
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
from joserfc import jwt
from joserfc.jwk import RSAKey


class Handler(BaseHTTPRequestHandler):
    """The authorization code is the ID token, and works any number of times."""

    def do_GET(self):
        own, url = self.server, httpx.URL(self.path)
        if "authorization" in url.path:
            self.log_in(url.params)
            return
        names = "authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint"
        found = {"issuer": own.issuer} | {each: f"{own.issuer}/{each}" for each in names}
        if "userinfo" in self.path:
            subject = jwt.decode(self.headers["authorization"].split()[1], own.key).claims["sub"]
            found = {"sub": subject} | own.user_info.get(subject, {})
        self.reply({"keys": [own.key.as_dict(private=False)]} if "jwks" in self.path else found)

    def log_in(self, asked):
        """Sends a browser back as the server's `person`."""
        own, now = self.server, int(time.time())
        claims = {"iss": own.issuer, "aud": asked["client_id"], "iat": now, "exp": now + 600}
        claims |= {"nonce": asked["nonce"], **own.person}
        code = jwt.encode({"alg": "RS256", "kid": own.key.kid}, claims, own.key)
        target = httpx.URL(asked["redirect_uri"], params={"state": asked["state"], "code": code})
        self.send_response(302)
        self.send_header("location", str(target))
        self.end_headers()

    def do_POST(self):
        form = httpx.QueryParams(self.rfile.read(int(self.headers["content-length"])).decode())
        self.reply({"access_token": form["code"], "token_type": "Bearer", "id_token": form["code"]})

    def reply(self, body):
        if not self.server.is_down:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


def new_key():
    return RSAKey.generate_key(2048, auto_kid=True)


@contextmanager
def running_provider():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.issuer = f"http://127.0.0.1:{server.server_port}"
        server.key, server.is_down = new_key(), False
        server.user_info, server.person = {}, {}
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.shutdown()

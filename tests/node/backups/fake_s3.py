"""A fake S3 service, which deviates from Amazon's defaults as other services do."""

import base64
import hashlib
import io
import math
from collections import Counter
from unittest.mock import Mock

from botocore.exceptions import ClientError

from tallystick_proto.transport import s3


def error(status, code):
    return ClientError(
        {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}, ""
    )


class Service:
    """Replaces the library's client. It always requires a checksum, as Object Lock does."""

    meta = Mock(endpoint_url="http://127.0.0.1")

    def __init__(self, traits):
        self.traits, self.objects, self.attempts = traits.split(), {}, Counter()
        self.log_traffic = []  # the key of each request for a log file
        self.writes_left = math.inf

    def list_objects_v2(self, **request):
        at = int(request.get("ContinuationToken", 0))
        page = [{"Key": key, "Size": len(x)} for key, x in self.objects.items()][at : at + 2]
        return {"Contents": page, "NextContinuationToken": str(at + 2) if page else None}

    def get_object(self, **request):
        if (content := self.objects.get(request["Key"])) is None:
            raise error(404, "NoSuchKey")
        if "cold" in self.traits:
            raise error(403, "InvalidObjectState")
        if request["Key"].endswith(".gz"):
            self.log_traffic.append(request["Key"])
        first, last = request.get("Range", f"bytes=0-{len(content)}")[6:].split("-")
        part = content[int(first) : int(last) + 1]
        return {
            "ETag": f'"{hashlib.sha1(content).hexdigest()}"',
            "Body": io.BytesIO(part),
            "ContentLength": len(part),
            "ContentRange": f"bytes {first}-{int(first) + len(part) - 1}/{len(content)}",
        }

    head_object = get_object

    def put_object(self, **request):
        key, body = request["Key"], request["Body"]
        assert base64.b64decode(request["ContentMD5"]) == hashlib.md5(body).digest()
        self.writes_left -= 1
        if self.writes_left < 0:
            raise error(500, "InternalError")
        self.attempts[key] += 1
        if "unconditional" in self.traits:
            raise error(501, "NotImplemented")
        if "read-only" in self.traits:
            raise error(403, "AccessDenied")
        if "overloaded" in self.traits or ("throttles" in self.traits and self.attempts[key] % 3):
            raise error(429, "TooManyRequests")
        is_checked = key in self.objects and "ignores" not in self.traits
        if is_checked and not self._matches(key, request.get("IfMatch")):
            raise error(412, "PreconditionFailed")
        self.objects[key] = body
        if "loses-responses" in self.traits:  # the result of the library's retry
            raise error(412, "PreconditionFailed")
        return self.get_object(Key=key)

    def _matches(self, key, wanted):
        if wanted is None or "never-matches" in self.traits:
            return False
        if "ignores-unquoted" in self.traits:
            return '"' not in wanted
        etag = self.get_object(Key=key)["ETag"]
        return wanted == (etag.strip('"') if "unquoted" in self.traits else etag)


def serve(service, monkeypatch):
    """Makes `service` the server of every bucket."""
    session = Mock(create_client=Mock(return_value=service))
    monkeypatch.setattr(s3, "Session", lambda: session)
    monkeypatch.setattr(s3, "_THROTTLED_PAUSE_S", 0)


def serve_copy(directory, traits, monkeypatch):
    """Serves a copy of a directory as s3://copy, and returns the objects by key."""
    service = Service(traits)
    for file in filter(lambda each: each.is_file(), directory.rglob("*")):
        service.objects[str(file.relative_to(directory))] = file.read_bytes()
    serve(service, monkeypatch)
    return service.objects

"""Signs read tokens, and reuses each for a moment, which saves the node a verification too."""

from tallystick import limits
from tallystick_ledger.ids import NS_PER_S, LedgerId, TimestampNs
from tallystick_ledger.signing import read_token
from tallystick_ledger.signing.keys import SigningKey


class ReadTokens:
    def __init__(self, ledger_id: LedgerId) -> None:
        self._ledger_id = ledger_id
        self._recent: dict[tuple[bytes, str, bytes], bytes] = {}
        self._recent_bytes = 0
        self._period = 0

    def token(self, key: SigningKey, path: str, request: bytes, now_ns: int) -> bytes:
        """Returns a token that was signed within `READ_TOKEN_REUSE_S` of `now_ns`."""
        period = now_ns // (limits.READ_TOKEN_REUSE_S * NS_PER_S)
        if period != self._period or self._recent_bytes > limits.MAX_REUSED_TOKEN_BYTES:
            self._recent, self._recent_bytes, self._period = {}, 0, period
        call = key.public_key, path, request
        if (token := self._recent.get(call)) is None:
            expires_at_ns = TimestampNs(now_ns + limits.READ_TOKEN_LIFETIME_S * NS_PER_S)
            token = read_token.sign(key, self._ledger_id, path, request, expires_at_ns).encode()
            self._recent[call] = token
            self._recent_bytes += len(request) + len(token)
        return token

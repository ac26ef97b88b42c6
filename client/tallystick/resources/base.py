"""The base of all groups of methods."""

from tallystick.base.connection import Connection


class Resource:
    """A group of a client's methods.

    Amounts are ints in the unit's smallest step. `signer` signs the record; None stands for the
    client's signer, and in reads for its read key or signer. `deadline_s` is when to give up, in
    seconds from now; None stands for the envelope's life and a margin, and in reads for the
    client's `read_deadline_s`.

    Every method that sends a record can also raise `Refused`, `OutcomeUnknown`, `ConnectionFailed`,
    `AccessDenied` and `ProtocolError` like `client.submit`; `KeyRefused` if the signing key may not
    do this; `InvalidArgument` for values that no record can hold; and `TypeError` for an amount
    that is not an int. Every method that reads can raise `AccessDenied`, `ConnectionFailed` and
    `ProtocolError`, if no node answered the question.
    """

    def __init__(self, connection: Connection) -> None:
        """Made by the client."""
        self._connection = connection
        self._ids = connection.ids

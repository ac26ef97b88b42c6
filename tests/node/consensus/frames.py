"""Builds the frames that peers send."""

from collections.abc import Sequence

from tests.node.consensus_tools import Shell


def peer_frame(
    sender: Shell,
    to: Shell,
    term: int,
    previous: tuple[int, int],
    entries: Sequence[tuple[int, bytes]],
) -> bytes:
    """Encodes an append of (term, payload) entries after `previous` (core/src/raft/frame.rs)."""
    words = (sender.raft_id, to.raft_id, term, previous[1], previous[0], 0, 0, 0)
    return b"".join(
        (
            b"TSR1" + bytes((3, 0, 0, 0)) + len(entries).to_bytes(4, "little") + bytes(4),
            *(word.to_bytes(8, "little") for word in words),
            *(
                entry_term.to_bytes(8, "little") + len(payload).to_bytes(4, "little") + bytes(4)
                for entry_term, payload in entries
            ),
            *(payload for _, payload in entries),
        )
    )

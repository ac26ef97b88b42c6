"""The wording of the problems with the ledger's nodes. Each cure depends on who runs them."""

from typing import Final

from tallystick_gateway.problems.wording import Wording

_DOWN: Final = "Node %(node)s is down: %(state)s."
_ABSENT: Final = "Node %(node)s does not respond, and does not take part in the ledger."

# In a shop.
NODE_DOWN: Final = Wording(
    _DOWN,
    "If its data is lost, move %(directory)s aside, copy the offline folder to %(keys)s, and "
    "recover the node:",
    "tallystick node recover %(directory)s",
)
LAST_NODE_DOWN: Final = Wording(
    _DOWN,
    "Calls are refused meanwhile. If its data is lost, stop the shop, copy the offline folder to "
    "%(keys)s, and restore the shop from its backup:",
    "tallystick shop --dir %(shop)s --restore %(location)s",
)
LAST_NODE_DOWN_WITHOUT_BACKUP: Final = Wording(
    _DOWN,
    "Calls are refused meanwhile. Fix the cause, or put %(directory)s back, and the shop starts "
    "the node by itself. There is no backup that could replace its data.",
)

# Anywhere else, where the gateway has no access to the nodes' machines.
NODE_ABSENT: Final = Wording(
    _ABSENT,
    "Have the ledger's operator start it on its machine, with its service or with `tallystick node "
    "run DIRECTORY`. If its data is lost, `tallystick node recover DIRECTORY` comes first.",
)
LOCAL_NODE_ABSENT: Final = Wording(
    _ABSENT,
    "Start it in the folder in which `tallystick cluster up` has created the ledger:",
    "tallystick cluster start --node %(node)s",
)
OPERATORS_FINDING: Final = Wording(
    "The ledger needs attention. %(reason)s",
    "Tell the ledger's operator, whose key shows the details:",
    "tallystick status --check",
)
NO_RECENT_BACKUP: Final = Wording(
    "The ledger has had no backup for more than a day, or has never had one.",
    "Have the ledger's operator make one every day, with an AUDIT key:",
    "tallystick backup DIRECTORY_OR_S3 -k AUDIT_KEY",
)

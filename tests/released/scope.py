"""Which modules are public. docs/reference/public-api.md says the same in prose.

The patterns use the paths that releases had, so they stay when a module moves. Add the new path.
"""

from fnmatch import fnmatch
from typing import Final

# Every name that these modules define or export is public, unless it starts with an underscore.
PUBLIC: Final = """
    tallystick tallystick.* tallystick_ledger.* tallystick_proto.v1.*_grpc tallystick_bridge
    tallystick_gateway tallystick_gateway.api_keys tallystick_gateway.settings
    tallystick_cluster.data tallystick_cluster.layout tallystick_cluster.manage
    tallystick_cluster.testing tallystick_demo.data
"""
# Exceptions to PUBLIC. What a public module exports from them is still public, at both paths.
INTERNAL: Final = """
    *._* tallystick.cli* tallystick.former tallystick.old_names
    tallystick.blocking tallystick.connection tallystick.core tallystick.groups
    tallystick.explanations tallystick.limit_texts tallystick.missing tallystick.plain_transfer
    tallystick.unsettled
    tallystick.bridging.* tallystick.transport.* tallystick.reading.*
    tallystick.nodes tallystick.outcomes tallystick.submitter tallystick.bounds
    tallystick.open_holds tallystick.reads
    tallystick.holding.finishing tallystick.holding.upkeep
    tallystick.resources.base tallystick.resources.listing
    tallystick.prices.adapters.* tallystick.prices.litellm_fields tallystick.prices.literals
    tallystick.texts.named_ids tallystick.texts.settings_files tallystick.texts.sinks
    tallystick.texts.text_files
    tallystick.base* tallystick.building.transfer_fast_path
    tallystick.cross_ledger.[!b]* tallystick.errors.limit_messages tallystick.errors.missing_extras
    tallystick.texts.escaping
    tallystick_ledger.spec* tallystick_ledger.*.base tallystick_ledger.layout
    tallystick_ledger.link_proof tallystick_ledger.native tallystick_ledger.saved_*
    tallystick_ledger.settings tallystick_ledger.config* tallystick_ledger.encoding.layout
    tallystick_ledger.signing.peer_handshake
"""
# Public names in modules that are otherwise internal.
PUBLIC_NAMES: Final = """
    tallystick.cli:main tallystick_cluster.commands.audit:audit_both
    tallystick_admin.commands.audit:audit_both
    tallystick_gateway.demo_model:* tallystick_gateway.price_lists:read_prices
    tallystick_gateway.litellm_hook:budgets tallystick_gateway.litellm_hook:user_of
    tallystick_gateway.litellm_hook:Budgets tallystick_gateway.opening:[a-z]*
    tallystick_gateway.setup:[a-z]*
"""
# A public class from these modules is also public where it is defined: editors and pickle use that.
HOMES: Final = "tallystick.* tallystick_ledger.* tallystick_cluster.*"
# Classes that only the SDK instantiates: their methods are public, their constructors are not.
NO_CONSTRUCTOR: Final = """
    *Methods Blocking* Hold Reservation SubmitStream Rules
"""


def matches(name: str, patterns: str) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns.split())


def is_public(module: str) -> bool:
    return matches(module, PUBLIC) and not matches(module, INTERNAL)

"""The modules of the SDK that gateway, console and relayer may import: see `sdk_rules.py`."""

from typing import Final


def _modules(text: str) -> frozenset[str]:
    """Expands `package: first second` to `package.first` and `package.second`."""
    package, found = "", set()
    for word in text.split():
        if word.endswith(":"):
            package = word.replace(":", ".")
        else:
            found.add(package + word)
    return frozenset(found)


# The applications may use every name of these modules that does not start with an underscore.
PUBLIC: Final = _modules("""
    tallystick
    tallystick: async_client blocking_groups environment errors limits marketplace prices profile
        results x402
    tallystick.building: draft envelopes references
    tallystick.cross_ledger: bridges
    tallystick.errors: base bridges records refusals
    tallystick.holding: blocking_hold pricing reservation sizing
    tallystick.keys: keyfile signers
    tallystick.off_ledger: exchange_quotes quotes signed_offer vouchers
    tallystick.prices: adapters catalog catalog_loader data errors genai_prices_import
        import_helpers import_report json_numbers ledger_records limits litellm meters
        model_name_matching overrides price_lines price_table_import pricing rate_card
        table_headings time_windows usage
    tallystick.reading: posting
    tallystick.resources: accounts audit_log cards channels claims confirmed_reads disputes grants
        history holds keys limits list_base mandates names netting payments price_lists principals
        proofs proposals rows rules units zones
    tallystick.statements: bills commission grant_report reports statement usage
    tallystick.statements.cache: projection_sync sqlite_projection
    tallystick.statements.exports: csv_files export_rows finops_focus_export invoice parquet_files
    tallystick.texts: address_book amounts hexadecimal id_resolution members_files name_validation
        proof_files time_zones timestamps zone_tables
    tallystick_ledger: cited_payments code_messages codes errors genesis ids limits netting pricing
        records results rules state_rows time_zones
    tallystick_ledger.encoding: applied_block binary_layout block bulk continuation_records envelope
        validation
    tallystick_ledger.governance: members_file membership node_recovery restore
    tallystick_ledger.proofs: checkpoints cross_ledger leaf merkle merkle_tiles receipts
        signed_notes
    tallystick_ledger.records: channel claim correction delegation destination exchange
        grant_allowlist holds kinds limit mandate membership meter money name netting prices
        pricing_terms quote recovery reference_window registry subsidy suspension tick time_zone
        unit upgrade
    tallystick_ledger.signing: ed25519_zip215 keys read_token vouchers
    tallystick_ledger.state_rows: channel claim correction exchange idempotency key_recovery limit
        mandate membership money netting prices proposals quote read_permissions registry subsidy
""")

"""The user-facing description and suggested action for each result code.

`make layouts` copies the descriptions to format.md, section 11.
"""

from typing import Final

UPGRADE_ADVICE: Final = "Ask the ledger's operators to run `tallystick rules upgrade`."
_FIX_REQUEST: Final = "Fix the request and send it in a new envelope."
_RETRY: Final = "Retry later with the same bytes. An envelope is never applied twice."
_NEW_ENVELOPE: Final = "To retry, send the records in a new envelope with a new id."

TEXTS: Final[dict[str, tuple[str, str]]] = {
    "OK": ("The request succeeded.", "No action is needed."),
    "MALFORMED": ("The request is malformed.", "Fix the client that encoded the request."),
    "WRONG_LEDGER": (
        "The envelope was signed for a different ledger.",
        "Use the genesis of the ledger that you are connected to.",
    ),
    "BAD_ROOT": (
        "The Merkle root in the envelope's header does not match its records.",
        "Send the envelope exactly as it was signed.",
    ),
    "BAD_SIGNATURE": (
        "The envelope's signature is invalid.",
        "Sign the header with the key that it names as the signer.",
    ),
    "BAD_KEY": (
        "The public key to register is invalid: not canonically encoded or not of prime order.",
        "Generate a new key with a standard Ed25519 library.",
    ),
    "BAD_POSSESSION": (
        "The new key's proof of possession is invalid.",
        "Sign the proof with the new key, for this ledger and this principal.",
    ),
    "BAD_ID_TIME": (
        "The envelope's expiry is before the timestamp in its id, or too long after it.",
        (
            "Generate a new envelope id, and set an expiry within the ledger's maximum envelope "
            "lifetime."
        ),
    ),
    "ID_IN_FUTURE": (
        "The timestamp in the envelope id is more than 5 s ahead of the ledger's clock.",
        "Fix your system clock, or wait and resend the same envelope.",
    ),
    "UNKNOWN_SIGNER": (
        "The signing key is not registered, or has not reached this node yet.",
        "If you just registered the key, resend the same envelope. Otherwise, register the key.",
    ),
    "TOO_LATE": ("The envelope has expired.", _NEW_ENVELOPE),
    "OVERLOADED": (
        "The node is overloaded.",
        "Resend the same envelope after the delay given in the response.",
    ),
    "NOT_LEADER": (
        "This node is not the leader.",
        "Resend the same envelope to the leader named in the response.",
    ),
    "TOO_LARGE": (
        "The request exceeds the size limit of 1 MiB.",
        "Split it into smaller envelopes or requests.",
    ),
    "UNAVAILABLE": (
        "The cluster has no leader, or the node is shutting down. The outcome may be unknown.",
        _RETRY,
    ),
    "DUPLICATE": (
        "This envelope was already processed.",
        "Use the results of the original submission.",
    ),
    "ID_CONFLICT": (
        "A different envelope already used this envelope id.",
        "Check the outcome of the other envelope, then generate a new id. Never reuse an id.",
    ),
    "EXPIRED": ("The envelope expired before it was added to the log.", _NEW_ENVELOPE),
    "UNKNOWN_KEY": ("The signing key is not registered in the ledger.", "Register the key first."),
    "ATOMIC_ABORTED": (
        "The ATOMIC envelope was rolled back because another record failed; `detail` is its index.",
        "Check the result of the record that failed.",
    ),
    "UNKNOWN_KIND": ("The record kind is unknown, or needs a newer rules version.", UPGRADE_ADVICE),
    "UNKNOWN_FLAGS": (
        "The record has a flag that its kind does not support, or that needs newer rules.",
        UPGRADE_ADVICE,
    ),
    "RESERVED_NONZERO": ("A reserved byte in the record is not zero.", _FIX_REQUEST),
    "CONT_NOT_ALLOWED": (
        "The record has the wrong number of continuation (CONT) records for its kind.",
        _FIX_REQUEST,
    ),
    "BAD_FIELD": ("A field of the record has an invalid or out-of-range value.", _FIX_REQUEST),
    "ZERO_AMOUNT": ("The amount is zero.", "Use an amount of at least 1."),
    "SELF_TRANSFER": (
        "The source and destination accounts are the same.",
        "Use two different accounts.",
    ),
    "KEY_REVOKED": ("The signing key was revoked.", "Sign with a different key."),
    "KEY_EXPIRED": ("The signing key has expired.", "Sign with a different key."),
    "SCOPE_DENIED": (
        "The signing key's scope does not permit this operation.",
        "Sign with a key that has the required scope.",
    ),
    "REFERENCE_USED": (
        "The idempotency key (UNIQUE reference) was already used by an earlier record.",
        "Look up the earlier record, and check whether it was the same request.",
    ),
    "NOT_PAYEE": (
        "Only the payee of the hold, channel, payment or dispute can perform this operation.",
        "Ask the payee to send the request.",
    ),
    "PRINCIPAL_MISMATCH": (
        "The principal id in the record does not match the expected id.",
        "Use the signer's principal id, or derive a new one from the envelope id and record index.",
    ),
    "NOT_PAYER": (
        "Only the payer of the hold, channel or payment can perform this operation.",
        "Ask the payer to send the request.",
    ),
    "RECOVERY_PENDING": (
        "A key recovery is already pending for this principal.",
        (
            "Wait for it to take effect, or cancel it with VETO, which also revokes the key that "
            "started it."
        ),
    ),
    "NOT_SPONSOR": (
        "Only the grant's sponsor can perform this operation.",
        "Ask the sponsor to send the request.",
    ),
    "RECOVERY_NOT_FOUND": (
        "No pending key recovery was found for this key. It may already have taken effect.",
        "Check which recovery is pending. A completed recovery cannot be undone.",
    ),
    "DEBIT_NOT_FOUND": (
        "The source account was not found, or does not belong to the signer.",
        "Check the account id and the signing key.",
    ),
    "CREDIT_NOT_FOUND": ("The destination account was not found.", "Check the account id."),
    "UNIT_NOT_FOUND": (
        "The unit was not found, or the signer is not its issuer.",
        "Check the unit id and the signing key.",
    ),
    "HOLD_NOT_FOUND": (
        (
            "The hold was not found for this signer. Closed holds are deleted after a retention "
            "period."
        ),
        "Check the hold id and the signing key.",
    ),
    "PRINCIPAL_NOT_FOUND": (
        "The principal was not found.",
        "Check the principal id, or register the principal first.",
    ),
    "KEY_NOT_FOUND": ("The key was not found for this principal.", "Check the public key."),
    "ACCOUNT_NOT_FOUND": (
        "The account was not found, or does not belong to the signer.",
        "Check the account id and the signing key.",
    ),
    "CARD_NOT_FOUND": (
        "The rate card was not found among the published cards or the signer's drafts.",
        "Check the card id. Drafts are deleted if they are not published within a day.",
    ),
    "CHANNEL_NOT_FOUND": (
        "The channel was not found for this signer. Closed channels are eventually deleted.",
        "Check the channel id and the signing key.",
    ),
    "CITED_NOT_FOUND": (
        "No payment to or from the signer was found at the cited sequence number.",
        "Cite the sequence number of a successful TRANSFER, CAPTURE, METER or VOUCHER payment.",
    ),
    "KEY_EXISTS": (
        "The key is already registered. A key belongs permanently to one principal.",
        "Generate a new key.",
    ),
    "NAME_EXISTS": ("The name is already registered.", "Use the id of the existing name."),
    "UNIT_EXISTS": ("A unit with this symbol already exists.", "Choose a different symbol."),
    "RELATION_EXISTS": (
        "The registrar has already declared these two principals related.",
        "No action is needed. The relation is in effect.",
    ),
    "MANDATE_NOT_FOUND": (
        "The mandate was not found for this signer. Inactive mandates are eventually deleted.",
        "Check the mandate id and the signing key.",
    ),
    "QUOTE_NOT_FOUND": (
        (
            "The quote was not found for this payer. It was never redeemed, or expired and was "
            "deleted."
        ),
        "Include the full signed quote on first use, and check that it was issued to this payer.",
    ),
    "QUOTE_EXPIRED": ("The quote has expired.", "Request a new quote from the provider."),
    "BAD_QUOTE": (
        (
            "The quote is not signed by a valid OWNER or PRICE key of its issuer (SPEND for "
            "exchanges)."
        ),
        "Request a new quote, and verify its signature when you receive it.",
    ),
    "QUOTE_EXCEEDED": (
        "The amount exceeds the quote's remaining cap.",
        "Reduce the amount, or request a new quote from the provider.",
    ),
    "MANDATE_ENDED": (
        "The mandate was cancelled or has expired.",
        "Ask the payer for a new mandate.",
    ),
    "MANDATE_EXCEEDED": (
        "The amount exceeds the mandate's per-charge cap or total cap.",
        "Release your open holds under this mandate, or ask the payer for a larger mandate.",
    ),
    "ACCOUNT_FROZEN": ("The account is frozen.", "Ask the account's owner to unfreeze it."),
    "ACCOUNT_CLOSED": ("The account is permanently closed.", "Use a different account."),
    "UNIT_MISMATCH": (
        "The accounts are denominated in different units.",
        "Use accounts in the same unit.",
    ),
    "ISSUANCE_ACCOUNT": (
        "The account is a unit's issuance account, which only ISSUE and BURN can use.",
        "Use a regular account.",
    ),
    "ACCOUNT_NOT_EMPTY": (
        "The account still has a balance or pending payments.",
        "Transfer the balance out and wait for the account's holds to close.",
    ),
    "ACCOUNT_STATE": (
        "The account is already in the requested state (frozen or unfrozen).",
        "No action is needed.",
    ),
    "LAST_OWNER_KEY": (
        "The key is the principal's last OWNER key, or is needed for the operator quorum.",
        "Add another OWNER key first, or rotate this key instead.",
    ),
    "KEY_STATE": (
        "The key was already revoked or rotated, or the channel's key has expired.",
        (
            "To revoke, no action is needed. To rotate or extend, use the newest key. For a "
            "channel, use a valid key."
        ),
    ),
    "GRANT_ACCOUNT": (
        "The account belongs to a grant and can only pay through the grantee's holds.",
        "Use a regular account. Eligible grants are applied automatically.",
    ),
    "HOLD_EXPIRED": ("The hold has expired.", "Ask the payer for a new hold."),
    "HOLD_ENDED": (
        "The hold was already captured or released.",
        "Retrieve the hold to see how much was captured.",
    ),
    "CAPTURE_LOWERED": (
        "The cumulative amount is less than the amount already captured.",
        "Send the running total. Captures are cumulative and cannot decrease.",
    ),
    "CAPTURE_EXCEEDS_HOLD": (
        "The cumulative amount exceeds the hold's maximum plus its debt limit.",
        "Capture at most that amount, and ask the payer for another hold to cover the rest.",
    ),
    "EXPIRY_INVALID": (
        "The expiry time is too soon or too far in the future.",
        "Choose a time within the ledger's limits, measured from the ledger's clock.",
    ),
    "CHANNEL_ENDED": ("The channel is closed.", "Ask the payer to open a new channel."),
    "VOUCHER_LOWERED": (
        "The voucher's cumulative amount is less than the amount already redeemed.",
        "Redeem the latest voucher. Voucher amounts are cumulative and cannot decrease.",
    ),
    "CHANNEL_EXHAUSTED": (
        "The channel's deposit is exhausted.",
        "Ask the payer to top up the channel, then redeem the same voucher again.",
    ),
    "BAD_VOUCHER": (
        "The voucher's signature is invalid for this channel's key, id and amount.",
        "Ask the payer for a valid voucher. Verify each voucher when you receive it.",
    ),
    "CHANNEL_CLOSING": (
        "The payer has already started closing the channel.",
        "Wait for the challenge period to end, then open a new channel.",
    ),
    "NAME_NOT_FOUND": (
        "The model, meter, tier or region name was not found.",
        "Check the name's id, or register the name first.",
    ),
    "CARD_STATE": (
        "The rate card is already published or superseded.",
        "Create a new draft. Published rate cards cannot be changed.",
    ),
    "LINE_COUNT_MISMATCH": (
        "The number of price lines differs from the count declared in the rate card's draft.",
        "Send exactly the number of price lines that the draft declares.",
    ),
    "LINES_ROOT_MISMATCH": (
        "The price lines do not match the Merkle root declared in the rate card's draft.",
        "Create a new draft with the root of the exact lines, in the order that you send them.",
    ),
    "LINES_OVERLAP": (
        "Two price lines for the same usage and threshold have overlapping time windows.",
        "Change the time window or the threshold of one of the lines.",
    ),
    "NOTICE_TOO_SHORT": (
        "The rate card would take effect before the minimum notice period ends.",
        "Create a new draft that takes effect at least 60 s after you publish it.",
    ),
    "NOT_PROVIDER": (
        "The rate card or quote does not belong to the payee.",
        "Pay an account of the provider that issued the rate card or quote.",
    ),
    "CARD_NOT_EFFECTIVE": (
        "The rate card is not yet in effect, or has been superseded.",
        "Wait until the card takes effect, or use the card that superseded it.",
    ),
    "HOLD_MODE": (
        (
            "The usage or destination does not match the hold's type, or a cross-ledger hold was "
            "extended."
        ),
        (
            "Send usage only for priced holds. For a cross-ledger hold, repeat its destination; do "
            "not extend it."
        ),
    ),
    "PRICE_NOT_AGREED": (
        (
            "The hold does not permit this tier or region, or the mandate does not "
            "permit this rate card."
        ),
        "Charge only on the terms that the payer agreed to, or ask for a new hold or mandate.",
    ),
    "LIMIT_EXCEEDED": (
        (
            "A spending limit on a key, account, principal or payee was exceeded; `detail` "
            "identifies it."
        ),
        "Wait for the limit to reset, or raise it with an OWNER key.",
    ),
    "CAP_EXCEEDED": (
        "A unit has reached its ceiling, or a principal or rate card has reached a quota.",
        "Have the ceiling raised, remove unused objects, or use more principals.",
    ),
    "UNPRICED": (
        "The rate card or quote has no price for this model or for one of the meters used.",
        "Publish a rate card or sign a quote that includes the price. Unpriced usage is not free.",
    ),
    "PRICE_MISMATCH": (
        "The record's amount does not match the amount computed from the rate card or quote.",
        (
            "Recompute the amount with the prices at the time of the hold or "
            "METER. Exchanges round down."
        ),
    ),
    "ZONE_HORIZON": (
        "The time zone table for the spending limit ends before the limit's current window does.",
        "Ask an operator to publish a newer table for the time zone.",
    ),
    "ZONE_NOT_FOUND": (
        "The time zone was not found.",
        "Ask an operator to publish the time zone, or use UTC.",
    ),
    "ZONE_STATE": (
        "The time zone table's version is not the next one after the current version.",
        "Read the current table and send the next version number.",
    ),
    "LIMIT_WIDENED": (
        "A SPEND key can only tighten a spending limit.",
        "Sign with an OWNER key to raise the amount, change the time zone or add a unit.",
    ),
    "DELEGATION_INVALID": (
        "The delegation would create a cycle, or give a key more than four ancestors.",
        "Choose a parent key that is closer to the root of the delegation chain.",
    ),
    "INSUFFICIENT_FUNDS": (
        "The account has insufficient funds, even including the amount on hold.",
        "Add funds to the account first. If it pays by netting, raise its maximum debt instead.",
    ),
    "FUNDS_HELD": (
        "The available balance is too low because some funds are on hold.",
        "Retry in a new envelope after a hold is released or expires.",
    ),
    "AMOUNT_OVERFLOW": (
        "One of the account's totals would overflow 128 bits.",
        "Use a unit with fewer decimals, or a smaller credit limit.",
    ),
    "CREDIT_IN_USE": (
        "The account already owes more than the new credit limit.",
        "Set the limit to at least the amount owed, including pending debits.",
    ),
    "CLAIM_NOT_FOUND": (
        "The claim was not found for this signer. Closed claims are eventually deleted.",
        "Check the claim id, which equals the hold id, and the signing key.",
    ),
    "CLAIM_OPEN": (
        "The payee has an unpaid claim against the payer's account.",
        "Pay the claim first, or ask the payee to waive it.",
    ),
    "CLAIM_ENDED": ("The claim was already paid or waived.", "No action is needed."),
    "CLAIM_EXCEEDS": (
        "The amount exceeds the claim's outstanding balance.",
        "Pay at most the outstanding balance.",
    ),
    "CITED_NOT_PRICED": (
        "The cited payment was not priced by a rate card or quote.",
        "Cite a priced CAPTURE or a METER. To return money for any other payment, send a REFUND.",
    ),
    "PRICE_NOT_LOWER": (
        "The new price is not lower than the amount paid, net of earlier refunds.",
        "No action is needed. Repricing can only lower a charge.",
    ),
    "CORRECTION_EXCEEDS": (
        "The amount exceeds the remaining refundable amount of the cited payment.",
        "Reduce the amount. Refunds and accepted disputes together cannot exceed the payment.",
    ),
    "CORRECTION_TOO_LATE": (
        "The cited payment is over 90 days old, or the archive has lost its record.",
        "Return the money with a TRANSFER instead.",
    ),
    "DISPUTE_NOT_FOUND": (
        (
            "No dispute over this payment was found for this signer. Closed "
            "disputes are eventually deleted."
        ),
        "Check the payment's sequence number and the signing key.",
    ),
    "DISPUTE_OPEN": (
        "The payment already has an open dispute.",
        "Wait for the payee's response or for the dispute's deadline.",
    ),
    "DISPUTE_ANSWERED": (
        "The payee has already responded to the dispute.",
        "To return more money, send a REFUND.",
    ),
    "DISPUTE_LAPSED": (
        "The dispute was rejected automatically because its deadline passed.",
        "To return money anyway, send a REFUND.",
    ),
    "ANSWER_EXCEEDS": (
        "The accepted amount exceeds the disputed amount.",
        "Accept at most the disputed amount. To return more, send a REFUND.",
    ),
    "CITATIONS_FULL": (
        "The block has reached its limit of 256 cited payments.",
        "Retry in a new envelope.",
    ),
    "MAKER_CANNOT_PAY": (
        "The issuer of the exchange quote has insufficient funds or has reached a spending limit.",
        "Exchange a smaller amount, retry later, or use a different quote.",
    ),
    "GRANT_NOT_FOUND": (
        "The grant was not found for this signer. Inactive grants are eventually deleted.",
        "Check the grant id, and sign as the grant's sponsor or grantee.",
    ),
    "LIST_NOT_FOUND": (
        "The list of providers, models or regions was not found.",
        "Check the list id, or create the LIST first. Use an id of zero to allow all.",
    ),
    "GRANT_ENDED": (
        "The grant has expired or was clawed back.",
        "No action is needed. Unreserved funds have been returned; the rest return as holds close.",
    ),
    "DOUBLE_SUBSIDY": (
        "The grantee already has a grant with the same exclusivity key.",
        "Wait for the other grant to expire, or coordinate with its sponsor.",
    ),
    "SELF_DECLARED": (
        "The registrar is not independent: it is a party to the relation, or the grant's grantee.",
        "Use an independent third party as the registrar.",
    ),
    "RELATION_NOT_FOUND": (
        "The signer has not declared a relation between these two principals.",
        "Check both principal ids and the signing key.",
    ),
    "UNIT_DEFERRED": (
        (
            "A deferred unit only tracks debts. It cannot be issued, burned, lent, "
            "exchanged or used to settle."
        ),
        "Use a unit that is not deferred. To take part in netting, send JOIN.",
    ),
    "UNIT_NOT_DEFERRED": (
        "Netting requires a deferred unit, and this unit is not deferred.",
        "Specify a deferred unit, or an account in a deferred unit.",
    ),
    "NOT_A_MEMBER": (
        "The account is not a member of its unit's netting system.",
        "The account's owner must send JOIN first.",
    ),
    "WINDOW_STATE": (
        "The netting window is in the wrong state, or another window is awaiting settlement.",
        "Read the current netting state, and specify the window that is due.",
    ),
    "POSITIONS_MISMATCH": (
        "The net positions in the record do not match those of the netting window.",
        "Read the positions again. A member may have defaulted since you last read them.",
    ),
    "MEMBER_CAN_PAY": (
        "The member can settle its position, so it cannot be declared in default.",
        "Send SETTLE instead.",
    ),
    "MEMBER_FAILED": (
        "The member defaulted and still has unsettled debts.",
        "Settle the member's debts in a later netting window first.",
    ),
    "SETTLEMENT_TAKEN": (
        "Another netting member already uses this settlement account.",
        "Use a separate settlement account for each member.",
    ),
    "NOT_ADMITTED": (
        (
            "The debt limit exceeds the amount that the deferred unit's issuer approved for the "
            "account."
        ),
        "Ask the unit's issuer to admit the account with a high enough limit.",
    ),
    "NETTING_FULL": (
        "The unit's issuer has reached the netting limit for this block.",
        "Retry in a new envelope.",
    ),
    "RULES_STATE": (
        "The ledger already uses this rules version, or cannot upgrade to it.",
        "Check the current rules version, and that all nodes support the new one.",
    ),
    "NODE_NOT_FOUND": (
        "No node with this id was found.",
        "List the nodes and check the id.",
    ),
    "NODE_EXISTS": (
        "A current or former node already uses this node id or one of these keys.",
        "Choose a node id that has never been used, and generate new keys.",
    ),
    "NODE_STATE": (
        "This membership change is not allowed in the node's current state.",
        "List the nodes. The node may have been removed, already be a voter, or be the only voter.",
    ),
    "NODE_UNPROVED": (
        "One of the node's keys or proofs of possession is invalid.",
        "Ask the node's operator for a new invitation file for this ledger and node id.",
    ),
    "AUTHORITY_STATE": (
        "The certificate authority to add already exists, or the one to remove was not found.",
        "List the certificate authorities and check the certificate's hash.",
    ),
    "ISSUER_STATE": (
        "The unit does not have the issuer that the record names, or the successor is its issuer.",
        "Check who issues the unit now.",
    ),
    "NOT_REPLACEABLE": (
        "The unit's issuer has not agreed to be replaceable.",
        "Ask the issuer to run `tallystick unit allow-replacement`.",
    ),
    "CONSENT_NOT_FOUND": (
        "The successor has not consented to issue this unit, or the consent was used or retracted.",
        "A successor consents with `tallystick unit consent`.",
    ),
    "SIGNATURE_NOT_FOUND": (
        "The proposal is not pending, or this operator has not signed it.",
        "List the pending proposals and their signers.",
    ),
    "CEILING_STATE": (
        "The unit already has this ceiling, or its ceiling has changed since the proposal.",
        "Check the unit's present ceiling, and propose again if necessary.",
    ),
    "HOLD_TAKEN": (
        "The hold was already taken for a call, or has been charged.",
        "Do not serve this request. Ask the payer for a new hold.",
    ),
    "USAGE_TOO_EARLY": (
        "The time of use is later than the ledger's clock.",
        "Check the sender's clock, and send the same event again once that time has passed.",
    ),
    "USAGE_TOO_OLD": (
        "The time of use is too long ago: by default, more than seven days.",
        "The ledger can no longer charge this event. Check the history for an earlier charge.",
    ),
}

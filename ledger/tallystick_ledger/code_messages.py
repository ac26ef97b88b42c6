"""The user-facing description and suggested action for each result code.

`make layouts` copies the descriptions to format.md, section 11.
"""

from typing import Final

_FIX_REQUEST: Final = "Correct the request and send it in a new envelope."
_RETRY: Final = "Send the same bytes again later: the same envelope is never applied twice."
_NEW_ENVELOPE: Final = "If you still want it, send it in a new envelope with a new id."

TEXTS: Final[dict[str, tuple[str, str]]] = {
    "OK": ("It is done.", "Nothing to do."),
    "MALFORMED": ("The bytes do not follow the format.", "Correct the program that made them."),
    "WRONG_LEDGER": (
        "The envelope names another ledger.",
        "Use the genesis of the ledger you talk to.",
    ),
    "BAD_ROOT": (
        "The records root does not match the records.",
        "Send the bytes exactly as they were signed.",
    ),
    "BAD_SIGNATURE": (
        "The signature does not verify.",
        "Sign the header with the key that it names.",
    ),
    "BAD_KEY": (
        "A key to register is not canonically encoded or not of prime order.",
        "Make a new key with a standard Ed25519 library.",
    ),
    "BAD_POSSESSION": (
        "The new key's proof of possession does not verify.",
        "Sign it with the new key, for this ledger and this principal.",
    ),
    "BAD_ID_TIME": (
        "The envelope expires before its id was made, or lives too long.",
        "Make the id now; expire no later than the ledger's maximum lifetime allows.",
    ),
    "ID_IN_FUTURE": (
        "The envelope id was made more than 5 s ahead of log time.",
        "Correct your clock, or wait and send the same bytes again.",
    ),
    "UNKNOWN_SIGNER": (
        "The signer's key is not registered, or this node does not know it yet.",
        "If it was registered just now, send the same bytes again; else register it.",
    ),
    "TOO_LATE": ("The envelope has expired.", _NEW_ENVELOPE),
    "OVERLOADED": (
        "The node is too busy to take more.",
        "Send the same bytes after the stated delay.",
    ),
    "NOT_LEADER": ("This node is not the leader.", "Send the same bytes to the stated leader."),
    "TOO_LARGE": ("The message is larger than 1 MiB.", "Split it between envelopes."),
    "UNAVAILABLE": (
        "There is no leader, or the node is shutting down; the outcome may be unknown.",
        _RETRY,
    ),
    "DUPLICATE": (
        "The same envelope was ordered before.",
        "Use the results of its first ordering.",
    ),
    "ID_CONFLICT": (
        "Another envelope has used this id.",
        "Never reuse an id; make a new one, once you know what the other envelope did.",
    ),
    "EXPIRED": ("The envelope had expired when it was ordered.", _NEW_ENVELOPE),
    "UNKNOWN_KEY": ("The ledger has no such key.", "Register the key first."),
    "ATOMIC_ABORTED": (
        "Another record of the ATOMIC envelope failed: the one whose index is `detail`.",
        "Look at the result of that record.",
    ),
    "UNKNOWN_KIND": ("There is no such kind of record.", _FIX_REQUEST),
    "UNKNOWN_FLAGS": ("This kind of record does not have this flag.", _FIX_REQUEST),
    "RESERVED_NONZERO": ("A byte that must be zero is not.", _FIX_REQUEST),
    "CONT_NOT_ALLOWED": (
        "This kind of record takes no CONT, or another number of them.",
        _FIX_REQUEST,
    ),
    "BAD_FIELD": ("A value is outside its enumeration or range.", _FIX_REQUEST),
    "ZERO_AMOUNT": ("The amount is zero.", "Use an amount of at least 1."),
    "SELF_TRANSFER": ("Payer and payee are the same account.", "Use two different accounts."),
    "KEY_REVOKED": ("The signing key was revoked.", "Sign with another key."),
    "KEY_EXPIRED": ("The signing key has expired.", "Sign with another key."),
    "SCOPE_DENIED": (
        "The signing key's scope does not allow this.",
        "Sign with a key whose scope does.",
    ),
    "REFERENCE_USED": (
        "An earlier record within the reference window has this UNIQUE reference.",
        "Look up the earlier record: this one is probably a repetition.",
    ),
    "NOT_PAYEE": (
        "Only the payee of the hold, channel, payment or dispute may do this.",
        "Ask the payee to do it.",
    ),
    "PRINCIPAL_MISMATCH": (
        "The record names the wrong principal id.",
        "Compute it from the envelope id and the record's index, or use the signer's.",
    ),
    "NOT_PAYER": (
        "Only the payer of the hold, channel or payment may do this.",
        "Ask the payer to do it.",
    ),
    "RECOVERY_PENDING": (
        "A recovery of the principal is already pending.",
        "Wait until it is due, or end it with VETO, which also revokes the key that began it.",
    ),
    "NOT_SPONSOR": ("Only the sponsor of the grant may do this.", "Ask the sponsor."),
    "RECOVERY_NOT_FOUND": (
        "No recovery to this key is pending, or it has taken effect already.",
        "Read what is pending; a recovery that has taken effect cannot be undone.",
    ),
    "DEBIT_NOT_FOUND": (
        "The signer has no such account to pay from.",
        "Check the account id and which key signs.",
    ),
    "CREDIT_NOT_FOUND": ("There is no such account to pay to.", "Check the account id."),
    "UNIT_NOT_FOUND": (
        "There is no such unit, or the signer is not its issuer.",
        "Check the unit id and which key signs.",
    ),
    "HOLD_NOT_FOUND": (
        "The signer has no such hold, or it ended some time ago.",
        "Check the hold id and which key signs.",
    ),
    "PRINCIPAL_NOT_FOUND": ("There is no such principal.", "Register it, or check the id."),
    "KEY_NOT_FOUND": ("The principal has no such key.", "Check the public key."),
    "ACCOUNT_NOT_FOUND": (
        "There is no such account, or it is not the signer's.",
        "Check the account id and which key signs.",
    ),
    "CARD_NOT_FOUND": (
        "There is no such published card, and the signer has no such draft.",
        "Check the card id; the ledger forgets a draft that is not published within a day.",
    ),
    "CHANNEL_NOT_FOUND": (
        "The signer has no such channel, or it was closed some time ago.",
        "Check the channel id and which key signs.",
    ),
    "CITED_NOT_FOUND": (
        "No earlier record with this number paid to or from the signer.",
        "Cite the sequence number of a TRANSFER, CAPTURE, METER or VOUCHER that paid.",
    ),
    "KEY_EXISTS": (
        "The key is already registered; it belongs to one principal for ever.",
        "Make a new key.",
    ),
    "NAME_EXISTS": ("The name is already registered.", "Use the registered one."),
    "UNIT_EXISTS": ("Another unit has this symbol.", "Choose another symbol."),
    "RELATION_EXISTS": (
        "The registrar has already stated this relation.",
        "Nothing to do: it is in force.",
    ),
    "MANDATE_NOT_FOUND": (
        "The signer has no such mandate, or it ended some time ago.",
        "Check the mandate's id and which key signs.",
    ),
    "QUOTE_NOT_FOUND": (
        "The payer has redeemed no such quote, or it ended some time ago.",
        "Include the quote itself the first time; check who it is for.",
    ),
    "QUOTE_EXPIRED": ("The quote has expired.", "Ask the provider for a new one."),
    "BAD_QUOTE": (
        "No valid key of the quote's maker signed it: OWNER or PRICE, for exchanges SPEND.",
        "Ask for a new one, and verify it when it arrives.",
    ),
    "QUOTE_EXCEEDED": (
        "The amount exceeds what is left of the quote's cap.",
        "Use less, or ask the provider for a new quote.",
    ),
    "MANDATE_ENDED": ("The mandate has ended or expired.", "Ask the payer for a new one."),
    "MANDATE_EXCEEDED": (
        "The amount exceeds what the mandate allows for one charge, or in total.",
        "End holds that you have made under it, or ask the payer for a larger mandate.",
    ),
    "ACCOUNT_FROZEN": ("The account is frozen.", "Its owner can unfreeze it."),
    "ACCOUNT_CLOSED": ("The account is closed for good.", "Use another account."),
    "UNIT_MISMATCH": ("The accounts have different units.", "Use accounts of one unit."),
    "ISSUANCE_ACCOUNT": (
        "It is a unit's issuance account, which only ISSUE and BURN can use.",
        "Use an ordinary account.",
    ),
    "ACCOUNT_NOT_EMPTY": (
        "The account has a balance, or pending payments.",
        "Empty it and wait for its holds to end.",
    ),
    "ACCOUNT_STATE": (
        "The account is already frozen, or was not frozen.",
        "Nothing to do: it is in the state that you want.",
    ),
    "LAST_OWNER_KEY": (
        "It is the principal's last OWNER key, or an operator that the quorum needs.",
        "Add another OWNER key first, or rotate this one.",
    ),
    "KEY_STATE": (
        "The key was revoked or replaced, or the channel's key has expired.",
        "To revoke: nothing to do. To rotate: use the newest key. For a channel: use a valid one.",
    ),
    "GRANT_ACCOUNT": (
        "It is the account of a grant, which pays only through holds of its grantee.",
        "Use an ordinary account; a grant pays by itself where it applies.",
    ),
    "HOLD_EXPIRED": ("The hold has expired.", "Ask the payer for a new one."),
    "HOLD_ENDED": ("The hold was already captured or released.", "Read it to see what it paid."),
    "CAPTURE_LOWERED": (
        "The cumulative amount is less than what was already captured.",
        "Send the total so far: captures are cumulative and never decrease.",
    ),
    "CAPTURE_EXCEEDS_HOLD": (
        "The cumulative amount exceeds the hold's maximum and debt limit.",
        "Capture at most that; ask the payer for a hold on the rest.",
    ),
    "EXPIRY_INVALID": (
        "The time is too soon or too late.",
        "Choose one within the ledger's bounds, counted from its log time.",
    ),
    "CHANNEL_ENDED": ("The channel is closed.", "Ask the payer for a new one."),
    "VOUCHER_LOWERED": (
        "The cumulative amount is less than what was already redeemed.",
        "Redeem the latest voucher: amounts are cumulative and never decrease.",
    ),
    "CHANNEL_EXHAUSTED": (
        "The channel's deposit is used up.",
        "Ask the payer to top the channel up, then redeem the same voucher again.",
    ),
    "BAD_VOUCHER": (
        "The voucher is not signed by the channel's key, for this channel and amount.",
        "Ask the payer for a voucher that verifies; check each one when it arrives.",
    ),
    "CHANNEL_CLOSING": (
        "The payer is already closing the channel.",
        "Wait for the end of its challenge period, then open a new one.",
    ),
    "NAME_NOT_FOUND": (
        "There is no such NAME of this kind.",
        "Register the model, meter, tier or region first, or check its id.",
    ),
    "CARD_STATE": (
        "The card is already published or superseded.",
        "Draft a new card: a published one never changes.",
    ),
    "LINE_COUNT_MISMATCH": (
        "The card has more or fewer lines than its draft says.",
        "Send exactly as many lines as the draft says.",
    ),
    "LINES_ROOT_MISMATCH": (
        "The lines or their order differ from what the draft commits to.",
        "Draft the card again with the root over its lines.",
    ),
    "LINES_OVERLAP": (
        "Two lines of the card price the same minute of the same band.",
        "Change the window or the threshold of one of them.",
    ),
    "NOTICE_TOO_SHORT": (
        "The card would take effect before its notice period has passed.",
        "Draft it with a later time: at least 60 s after you publish it.",
    ),
    "NOT_PROVIDER": (
        "The payee does not own the card or quote.",
        "Use an account of the provider whose prices these are.",
    ),
    "CARD_NOT_EFFECTIVE": (
        "The card is not effective yet, or was superseded.",
        "Wait for its time, or use the card that superseded it.",
    ),
    "HOLD_MODE": (
        "Usage or destination does not fit the hold, or an EXTEND names a hold with a destination.",
        "Send usage for a priced hold only. Name a destination as the hold does; do not extend it.",
    ),
    "PRICE_NOT_AGREED": (
        "The hold does not permit this tier or region, or the mandate does not permit this card.",
        "Serve within what the payer agreed to, or ask for another hold or mandate.",
    ),
    "LIMIT_EXCEEDED": (
        "A limit of a key, account, principal or payee has no room; `detail` says which.",
        "Wait for the limit's next window, or raise it with an OWNER key.",
    ),
    "CAP_EXCEEDED": (
        "The principal or the card has reached a cap of the genesis or of the format.",
        "Free something of that kind, or spread the work over more principals.",
    ),
    "UNPRICED": (
        "The card or quote has no price for this model or for a meter that was used.",
        "Publish a card, or sign a quote, with a line for it: what has no price is not free.",
    ),
    "PRICE_MISMATCH": (
        "The usage costs, or the exchange quote gives, another amount than the record says.",
        "Price it by the card or quote, at the time of the hold or METER; exchanges round down.",
    ),
    "ZONE_HORIZON": (
        "The table of the limit's time zone does not reach the end of the window.",
        "Ask an operator to publish a newer table of the zone.",
    ),
    "ZONE_NOT_FOUND": ("There is no such time zone.", "Ask an operator to publish it, or use UTC."),
    "ZONE_STATE": (
        "The version does not follow that of the table in force.",
        "Read the table again and send the next version.",
    ),
    "LIMIT_WIDENED": (
        "A SPEND key can only narrow a limit.",
        "Use at most the current amount and the same zone, or sign with an OWNER key.",
    ),
    "DELEGATION_INVALID": (
        "The key would be above itself, or have more than four keys above it.",
        "Choose a parent that is higher up.",
    ),
    "INSUFFICIENT_FUNDS": (
        "The account has too little money, even counting what is on hold.",
        "Credit the account first.",
    ),
    "FUNDS_HELD": (
        "The balance is sufficient, but part of it is on hold.",
        "Try again in a new envelope when a hold has ended.",
    ),
    "AMOUNT_OVERFLOW": (
        "A total of an account would exceed 128 bits.",
        "Use a unit with fewer decimals, or a smaller credit limit.",
    ),
    "CREDIT_IN_USE": (
        "The account already uses more than the new credit limit.",
        "Set it to at least what the account owes, pending debits included.",
    ),
    "CLAIM_NOT_FOUND": (
        "The signer has no such claim and owes none, or it ended some time ago.",
        "Check the id, which is that of the hold, and which key signs.",
    ),
    "CLAIM_OPEN": (
        "The payee has an open claim against the payer's account.",
        "Pay the claim first, or ask the payee to waive it.",
    ),
    "CLAIM_ENDED": ("The claim was already paid or waived.", "Nothing to do."),
    "CLAIM_EXCEEDS": ("The amount exceeds what is left of the claim.", "Pay at most the rest."),
    "CITED_NOT_PRICED": (
        "No card or quote priced the cited record.",
        "Cite a priced CAPTURE or a METER; to return money for anything else, send a REFUND.",
    ),
    "PRICE_NOT_LOWER": (
        "After earlier refunds, the record cost no more than the new price.",
        "Nothing to do: a new price can only return money.",
    ),
    "CORRECTION_EXCEEDS": (
        "The amount exceeds what is left of the cited payment.",
        "Correct at most the rest: refunds and accepted disputes count together.",
    ),
    "CORRECTION_TOO_LATE": (
        "The cited record is more than 90 days old.",
        "Send a TRANSFER instead.",
    ),
    "DISPUTE_NOT_FOUND": (
        "The signer has no dispute about this record, or it ended some time ago.",
        "Check the sequence number and which key signs.",
    ),
    "DISPUTE_OPEN": (
        "The record is already disputed.",
        "Wait for the answer, or for the deadline.",
    ),
    "DISPUTE_ANSWERED": ("The dispute was already answered.", "Send a REFUND to return more."),
    "DISPUTE_LAPSED": (
        "The deadline of the dispute has passed, which rejected it.",
        "Send a REFUND to return something anyway.",
    ),
    "ANSWER_EXCEEDS": (
        "The amount exceeds what is disputed.",
        "Accept at most that; send a REFUND to return more.",
    ),
    "CITATIONS_FULL": (
        "The block already cites 256 records, the most that it may.",
        "Send it again in a new envelope.",
    ),
    "MAKER_CANNOT_PAY": (
        "The maker of the exchange quote has too little money, or a limit stops the payment.",
        "Exchange less, try again later, or take another quote.",
    ),
    "GRANT_NOT_FOUND": (
        "The signer neither gave nor received such a grant, or it ended some time ago.",
        "Check the grant id and which key signs.",
    ),
    "LIST_NOT_FOUND": (
        "There is no such list of providers, models or regions.",
        "Make the LIST first, or check its id; zero permits all.",
    ),
    "GRANT_ENDED": (
        "The grant has expired, or was clawed back.",
        "Nothing to do: money that no hold uses has returned; the rest returns as holds end.",
    ),
    "DOUBLE_SUBSIDY": (
        "Another grant to the same principal has this exclusivity key.",
        "Wait for its end, or agree with its sponsor.",
    ),
    "SELF_DECLARED": (
        "The registrar is a party to the relation, or the grant's own grantee.",
        "Name a registrar who is neither.",
    ),
    "RELATION_NOT_FOUND": (
        "The signer has not stated a relation between these two.",
        "Check both principals and which key signs.",
    ),
    "UNIT_DEFERRED": (
        "The unit counts obligations: it cannot be issued, burned, lent, exchanged or settled in.",
        "Use a unit that is not deferred; to take part in netting, send JOIN.",
    ),
    "UNIT_NOT_DEFERRED": (
        "The unit does not count obligations, so there is nothing to net.",
        "Name a deferred unit, or an account in one.",
    ),
    "NOT_A_MEMBER": (
        "The account has not joined the netting of its unit.",
        "Its owner sends JOIN first.",
    ),
    "WINDOW_STATE": (
        "The window is not in the state that this needs, or another one waits for settlement.",
        "Read the state of netting, and name the window that is due.",
    ),
    "POSITIONS_MISMATCH": (
        "The window's net positions differ from those in the record.",
        "Read them again: a member may have failed since.",
    ),
    "MEMBER_CAN_PAY": (
        "Nothing keeps this member from settling its position.",
        "Send SETTLE; only a member that cannot settle can be failed.",
    ),
    "MEMBER_FAILED": (
        "The member failed to settle, and still owes.",
        "Settle what it owes in a later window first.",
    ),
    "SETTLEMENT_TAKEN": (
        "Another member of the unit already uses this settlement account.",
        "Use a separate settlement account for each member.",
    ),
    "NOT_ADMITTED": (
        "The issuer of the deferred unit does not let the account owe that much.",
        "Ask the unit's issuer to admit the account up to this amount.",
    ),
    "NETTING_FULL": (
        "The unit's issuer has netted as much in this block as it may.",
        "Send it again in a new envelope.",
    ),
    "RULES_STATE": (
        "The ledger already follows these rules, or cannot change to them.",
        "Check which rules are in force, and whether all nodes know the new ones.",
    ),
    "NODE_NOT_FOUND": (
        "The ledger has never had a node with this id.",
        "List the nodes, and check the id.",
    ),
    "NODE_EXISTS": (
        "Another node has or had this id or one of these keys.",
        "Choose an id that no node ever had, and make new keys.",
    ),
    "NODE_STATE": (
        "The node cannot change in this way now.",
        "List the nodes: it may have gone, may vote already, or be the only one that votes.",
    ),
    "NODE_UNPROVED": (
        "A key of the node is no valid key, or its proof of possession is not good.",
        "Ask whoever runs the node for a new invitation file, made for this ledger and this id.",
    ),
    "AUTHORITY_STATE": (
        "The TLS authority is already there, or is not.",
        "List the authorities, and check the hash of the certificate.",
    ),
}

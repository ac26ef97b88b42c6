"""The codes with which the ledger accepts or rejects envelopes and records.

Codes 1 to 63 reject a submission before it is sequenced and never appear in the ledger. Code 0 and
codes from 64 up are results of sequenced records. `make layouts` copies them to format.md, section
11.
"""

from enum import IntEnum
from typing import Final

from tallystick_ledger.code_messages import TEXTS

FIRST_RESULT_CODE: Final = 64


class Code(IntEnum):
    """The result code of an envelope or record.

    The number is part of the wire format. The name is for display.
    """

    OK = 0

    MALFORMED = 1
    WRONG_LEDGER = 2
    BAD_ROOT = 3
    BAD_SIGNATURE = 4
    BAD_KEY = 5
    BAD_POSSESSION = 6
    BAD_ID_TIME = 7
    ID_IN_FUTURE = 8
    UNKNOWN_SIGNER = 9
    TOO_LATE = 10
    OVERLOADED = 11
    NOT_LEADER = 12
    TOO_LARGE = 13
    UNAVAILABLE = 14

    DUPLICATE = 64
    ID_CONFLICT = 65
    EXPIRED = 66
    UNKNOWN_KEY = 67
    ATOMIC_ABORTED = 68

    UNKNOWN_KIND = 70
    UNKNOWN_FLAGS = 71
    RESERVED_NONZERO = 72
    CONT_NOT_ALLOWED = 73
    BAD_FIELD = 74
    ZERO_AMOUNT = 75
    SELF_TRANSFER = 76

    KEY_REVOKED = 80
    KEY_EXPIRED = 81
    SCOPE_DENIED = 82
    REFERENCE_USED = 83
    NOT_PAYEE = 84
    PRINCIPAL_MISMATCH = 85
    NOT_PAYER = 86
    RECOVERY_PENDING = 87
    NOT_SPONSOR = 88
    RECOVERY_NOT_FOUND = 89

    DEBIT_NOT_FOUND = 90
    CREDIT_NOT_FOUND = 91
    UNIT_NOT_FOUND = 92
    HOLD_NOT_FOUND = 93
    PRINCIPAL_NOT_FOUND = 94
    KEY_NOT_FOUND = 95
    ACCOUNT_NOT_FOUND = 96
    CARD_NOT_FOUND = 97
    CHANNEL_NOT_FOUND = 98
    CITED_NOT_FOUND = 99

    KEY_EXISTS = 100
    NAME_EXISTS = 101
    UNIT_EXISTS = 102
    RELATION_EXISTS = 103

    MANDATE_NOT_FOUND = 104
    QUOTE_NOT_FOUND = 105
    MANDATE_ENDED = 106
    QUOTE_EXPIRED = 107
    MANDATE_EXCEEDED = 108
    BAD_QUOTE = 109
    ACCOUNT_FROZEN = 110
    ACCOUNT_CLOSED = 111
    UNIT_MISMATCH = 112
    ISSUANCE_ACCOUNT = 113
    ACCOUNT_NOT_EMPTY = 114
    ACCOUNT_STATE = 115
    LAST_OWNER_KEY = 116
    KEY_STATE = 117
    GRANT_ACCOUNT = 118

    HOLD_EXPIRED = 120
    HOLD_ENDED = 121
    CAPTURE_LOWERED = 122
    CAPTURE_EXCEEDS_HOLD = 123
    EXPIRY_INVALID = 124
    CHANNEL_ENDED = 125
    VOUCHER_LOWERED = 126
    CHANNEL_EXHAUSTED = 127
    BAD_VOUCHER = 128
    CHANNEL_CLOSING = 129

    NAME_NOT_FOUND = 130
    CARD_STATE = 131
    LINE_COUNT_MISMATCH = 132
    LINES_ROOT_MISMATCH = 133
    LINES_OVERLAP = 134
    NOTICE_TOO_SHORT = 135
    NOT_PROVIDER = 136
    CARD_NOT_EFFECTIVE = 137
    HOLD_MODE = 138
    PRICE_NOT_AGREED = 139

    LIMIT_EXCEEDED = 140
    CAP_EXCEEDED = 141
    UNPRICED = 142
    PRICE_MISMATCH = 143
    QUOTE_EXCEEDED = 144
    ZONE_HORIZON = 145
    ZONE_NOT_FOUND = 146
    ZONE_STATE = 147
    LIMIT_WIDENED = 148
    DELEGATION_INVALID = 149

    INSUFFICIENT_FUNDS = 150
    FUNDS_HELD = 151
    AMOUNT_OVERFLOW = 152
    CREDIT_IN_USE = 153
    CLAIM_NOT_FOUND = 154
    CLAIM_OPEN = 155
    CLAIM_ENDED = 156
    CLAIM_EXCEEDS = 157
    CITED_NOT_PRICED = 158
    PRICE_NOT_LOWER = 159

    CORRECTION_EXCEEDS = 160
    CORRECTION_TOO_LATE = 161
    DISPUTE_NOT_FOUND = 162
    DISPUTE_OPEN = 163
    DISPUTE_ANSWERED = 164
    DISPUTE_LAPSED = 165
    ANSWER_EXCEEDS = 166
    CITATIONS_FULL = 167
    MAKER_CANNOT_PAY = 168

    GRANT_NOT_FOUND = 170
    LIST_NOT_FOUND = 171
    GRANT_ENDED = 172
    DOUBLE_SUBSIDY = 173
    SELF_DECLARED = 174
    RELATION_NOT_FOUND = 175
    UNIT_DEFERRED = 180
    UNIT_NOT_DEFERRED = 181
    NOT_A_MEMBER = 182
    WINDOW_STATE = 183
    POSITIONS_MISMATCH = 184
    MEMBER_CAN_PAY = 185
    MEMBER_FAILED = 186
    SETTLEMENT_TAKEN = 187
    NOT_ADMITTED = 188
    NETTING_FULL = 189
    RULES_STATE = 190
    NODE_NOT_FOUND = 191
    NODE_EXISTS = 192
    NODE_STATE = 193
    NODE_UNPROVED = 194
    AUTHORITY_STATE = 195

    @property
    def is_refusal(self) -> bool:
        """Whether the code rejects an envelope before it is written to the log."""
        return 0 < self < FIRST_RESULT_CODE

    @property
    def meaning(self) -> str:
        """A one-sentence description of the code."""
        return TEXTS[self.name][0]

    @property
    def advice(self) -> str:
        """The suggested action for a caller that receives the code."""
        return TEXTS[self.name][1]

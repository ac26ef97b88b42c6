"""The problems that the seller's first page and `gateway status` list, each with its cure.

    ProblemKind.ZONE_DUE.of(zone="Europe/Berlin")

A problem is stored as its kind and its values, so that the console can translate the sentences.
"""

import hashlib
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from tallystick_gateway.problems import (
    claim_problems,
    ledger_problems,
    server_problems,
    stripe_problems,
)
from tallystick_gateway.problems.wording import Wording

_CHANGING_VALUES: Final = {
    "amount",
    "count",
    "form",
    "left",
    "needed",
    "percent",
    "ratio",
    "reason",
}


def translatable(message: str) -> str:
    """Marks a message that the console translates at a later time."""
    return message


_NEW_FLOAT_KEY: Final = "tallystick top-up init --new-key --daily %(needed)s -k %(owner)s"
_REFILL: Final = "tallystick issue %(account)s %(needed)s"
_REFILL_CURE: Final = "Fill the float with the issuer's key (in a shop, bring back `keys/`):"
_WAIT: Final = "There is nothing to do. This notice ends by itself."
_CANCEL: Final = "tallystick top-up cancel --source %(source)s --id %(id)s"


class ProblemKind(Enum):
    """The kinds in the order of the list, which starts with those that stop calls."""

    GATEWAY_STOPPED = Wording(
        "No gateway has reported recently.",
        "Start your shop, or start the gateway:",
        "tallystick gateway run",
    )
    CLOCK_JUMP = Wording(
        "This machine's clock has jumped %(count)s days ahead. Calls may fail meanwhile.",
        "If the new time is wrong, correct the clock at once, and restart nothing until then. "
        "After ten minutes, the new time is accepted.",
    )
    CLOCK_LEAP = Wording(
        "The clock is more than a year past the ledger's last record, of %(time)s, so the ledger "
        "takes no payments.",
        "Correct the clock. Only if it is right, start the shop once with "
        "`TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK=true` in its environment (the setting "
        "`lead_with_any_clock`), and make a call.",
    )
    LOG_TIME_FAR_AHEAD = Wording(
        "The ledger's time is far ahead of the clock, so calls are refused until %(time)s.",
        "Check the clock. If it was wrong earlier, only a copy of the backup from before that "
        "time can end the wait.",
    )
    CERTIFICATE_EXPIRED = Wording(
        "The certificate of node %(node)s expired at %(time)s, so nothing can connect to it.",
        "Check this machine's clock. If it is right, bring back `keys/`, and renew the "
        "certificate:",
        "tallystick node renew %(directory)s --profile %(profile)s",
    )
    CERTIFICATE_NOT_YET_VALID = Wording(
        "The certificate of node %(node)s is not valid before %(time)s, so nothing can connect to "
        "it.",
        "Correct this machine's clock. Only if it is right, bring back `keys/`, and renew the "
        "certificate:",
        "tallystick node renew %(directory)s --profile %(profile)s",
    )
    LAST_NODE_DOWN = ledger_problems.LAST_NODE_DOWN
    LAST_NODE_DOWN_WITHOUT_BACKUP = ledger_problems.LAST_NODE_DOWN_WITHOUT_BACKUP
    NODE_DOWN = ledger_problems.NODE_DOWN
    NODE_ABSENT = ledger_problems.NODE_ABSENT
    LOCAL_NODE_ABSENT = ledger_problems.LOCAL_NODE_ABSENT
    LEDGER_UNREACHABLE = Wording(
        "The ledger is unreachable, so calls are refused.",
        "Start the nodes that this command cannot reach from the gateway's machine, or open their "
        "client ports:",
        "tallystick status",
    )
    SERVER_DOWN = server_problems.DOWN
    SERVER_TLS = server_problems.TLS
    SERVER_HANGS = server_problems.HANGS
    SERVER_STALLS = server_problems.STALLS
    SERVER_REFUSES_CAP = server_problems.REFUSES_CAP
    SERVER_REJECTS_KEY = server_problems.REJECTS_KEY
    SERVER_OUT_OF_CREDIT = server_problems.OUT_OF_CREDIT
    SERVER_DENIES_ACCESS = server_problems.DENIES_ACCESS
    SERVER_BUSY = server_problems.BUSY
    SERVER_LACKS_MODEL = server_problems.LACKS_MODEL
    SERVER_REFUSES = server_problems.REFUSES
    SERVER_FAILS = server_problems.FAILS
    SERVER_BAD_RESPONSES = server_problems.BAD_RESPONSES
    PROVIDER_FAILS = Wording(
        "The provider %(provider)s fails its calls. %(state)s",
        "Pause the provider until it has fixed its server:",
        "tallystick gateway pause-provider %(provider)s",
        page="/providers",
    )
    MANY_CALLS_FAIL = Wording(
        "Many calls to %(model)s fail at %(url)s, because %(reason)s. Recent failures: at least "
        "%(count)s.",
        "Check your credit and rate limits at the vendor, or the server's log. This notice ends "
        "when those customers' calls succeed, or after 15 minutes without failures.",
    )
    MANY_UNCAPPED_CALLS_FAIL = Wording(
        "Many calls to %(model)s fail at %(url)s with the output limit of up to %(tokens)s tokens "
        "that the gateway adds. Recent failures: at least %(count)s.",
        "Lower the default output limit (`default_output`), or raise the credit or rate limit at "
        "the vendor.",
        page="/own-prices",
    )
    CAP_BEFORE_ANSWER = Wording(
        "Customers pay for calls to %(model)s that end before any answer, at the output limit of "
        "at least %(tokens)s tokens that the gateway adds.",
        "Raise the default output limit (`default_output`), and `max_output` if that is lower. "
        "With `auto`, it depends on each customer's funds. A number applies to all customers.",
        page="/own-prices",
        is_dismissible=True,
    )
    LEDGER_FULL = Wording(
        "The ledger's nodes are out of disk space, so calls are refused.",
        "Free disk space on the nodes. This notice ends with the next paid calls, or after ten "
        "minutes.",
    )
    JOURNAL_FULL = Wording(
        "The disk of %(directory)s is full or failing, so calls are refused.",
        "Free space on that disk, or repair it.",
    )
    DATABASE_READ_ONLY = Wording(
        "The database is read-only, so changes and some calls are refused.",
        "Make PostgreSQL writable again, or point the gateway at its primary server.",
    )
    ACCOUNT_FROZEN = Wording(
        "The account of %(provider)s is frozen or suspended, so it cannot be paid for calls.",
        "An operator lifts a suspension with `tallystick account resume`. Otherwise, have the "
        "account's owner run:",
        "tallystick account unfreeze %(account)s -k %(owner)s",
    )
    ACCOUNT_CLOSED = Wording(
        "The account of %(provider)s is closed, so it cannot be paid for calls.",
        "Set `account` in gateway.toml to a new account, run `tallystick gateway names`, and "
        "restart. A hub's provider joins again with a new account.",
    )
    NOT_A_NETTING_MEMBER = Wording(
        "The account of %(provider)s is not a netting member, so it cannot be paid for calls.",
        "Have the unit's issuer run `tallystick netting admit %(unit)s %(account)s MAX_DEBT "
        "%(unit)s`. The owner then joins, with a settlement account that no other member uses:",
        "tallystick netting join %(account)s SETTLEMENT MAX_DEBT %(unit)s -k %(owner)s",
    )
    PROVIDER_SUSPENDED = Wording(
        "The provider %(provider)s gets no calls, because it owes commission.",
        "Ask the provider to add funds to its account, and to run:",
        "tallystick gateway renew %(provider)s.provider.json",
        page="/providers",
    )
    NO_PRICE = Wording(
        "No rate card in effect prices the model %(model)s, so its calls are refused.",
        "Set `prices` on its route in gateway.toml, or have its provider publish a rate card with "
        "`tallystick card publish`.",
        page="/own-prices",
    )
    BANDS_WITHOUT_CARD = Wording(
        "A route of %(model)s has length bands but no rate card, so it serves only short prompts "
        "without images or files.",
        "Give routes with different bands different `sold_as` names. If the gateway logs that it "
        "cannot publish the card, remove the bands.",
        page="/own-prices",
    )
    GATEWAY_KEY_REVOKED = Wording(
        "The gateway's key %(file)s was revoked.",
        "Move that file aside, add a new key with your OWNER key (in a shop, bring back "
        "`keys/`), and then restart the gateway:",
        "tallystick key add %(scope)s --scope %(scope)s --key-file %(file)s -k %(owner)s",
    )
    ROUTE_DISABLED = Wording(
        "The model %(model)s is not sold, because its route in gateway.toml has an error: "
        "%(error)s",
        "Fix that error, or remove the model.",
        page="/own-prices",
    )
    ROUTE_NOT_APPLIED = Wording(
        "The model %(model)s keeps its previous settings and prices, because its route in "
        "gateway.toml has an error: %(error)s",
        "Fix that error, or undo the change. Otherwise the model is not sold after a restart.",
        page="/own-prices",
    )
    SETTINGS_NOT_APPLIED = Wording(
        "The changes to gateway.toml are not applied: %(error)s",
        "Fix that error, or undo the change. Otherwise the gateway will not start again.",
    )
    RESTART_NEEDED = Wording(
        "These changes to gateway.toml do not apply yet: %(settings)s.",
        "Restart the shop, or the gateway and its replicas.",
    )
    PRICES_NOT_PUBLISHED = Wording(
        "The model %(model)s is still sold at its previous prices, because its new rate card is "
        "not published.",
        "The gateway's log has the cause. At the ledger's limit of 64 cards, the new prices start "
        "by themselves in about a week at most. To apply them at once, remove the length bands.",
        page="/own-prices",
    )
    FIRST_CARD_PENDING = Wording(
        "The first rate card of %(model)s takes effect at %(time)s UTC. Until then, it serves only "
        "short prompts without images or files.",
        _WAIT,
        needs_person=False,
    )
    PRICES_PENDING = Wording(
        "The new prices of %(model)s start at %(time)s UTC. Until then, its previous prices apply.",
        _WAIT,
        needs_person=False,
    )
    DISCOUNT_WITH_BANDS = Wording(
        "The API key %(key)s cannot call %(model)s at prices with length bands, because its "
        "discount cannot apply to them.",
        "End the discount with `tallystick gateway discount KEY 0`. Replace it with one grant per "
        "customer, which pays that share of its calls to your own models for 30 days (in a "
        "shop, bring back `keys/`):",
        "tallystick grant make %(account)s %(customer)s %(needed)s --ratio %(ratio)s "
        "--providers %(provider)s -k %(owner)s",
    )
    DEFAULT_PRICES = Wording(
        "The model %(model)s is sold at default prices, which may be below your cost.",
        "Check its prices and save them in the console, or delete `prices_confirmed = false` from "
        "gateway.toml.",
        page="/own-prices",
    )
    CALLS_BELOW_COST = Wording(
        "The model %(model)s is sold below cost: its recent calls have earned %(percent)s percent "
        "of what %(url)s has charged for them.",
        "Raise its prices, add a price for requests, or lower its discounts. If you accept the "
        "loss, mark this as done.",
        page="/own-prices",
        is_dismissible=True,
    )
    BELOW_COST = Wording(
        "The model %(model)s is sold below its vendor's list prices: %(prices)s.",
        "Raise these prices. If you pay less or accept the loss, mark this as done, or add "
        '`listed_as = ""` to the route in gateway.toml.',
        page="/own-prices",
        is_dismissible=True,
    )
    LONG_PROMPTS_BELOW_COST = Wording(
        "For prompts above %(tokens)s tokens, the model %(model)s is sold below its vendor's list "
        "prices: %(prices)s.",
        "Set prices for long prompts, or limit the prompt: in the console, or in gateway.toml with "
        "prices such as `input_above_%(tokens)s` or with `max_input = %(tokens)s`.",
        page="/own-prices",
        is_dismissible=True,
    )
    NOT_IN_CATALOG = Wording(
        "The prices of %(model)s cannot be checked, because the price catalog has no entry "
        "%(entry)s.",
        "Correct or delete the route's `listed_as` in gateway.toml.",
    )
    CHECK_FAILED = Wording(
        "Some checks cannot run: %(error)s",
        "Fix that error. Until then, this list may be incomplete.",
    )

    AUTHORITY_DUE = Wording(
        "The nodes' certificate authority expires soon, and the shop then stops. Days left: "
        "%(count)s.",
        "Bring back `keys/`, add a new authority with this command, and update your offline copy "
        "of `keys/`. Wait ten minutes before you renew the certificates:",
        "tallystick authority add %(directory)s",
    )
    CERTIFICATE_DUE = Wording(
        "A node's certificate expires soon, and the shop then stops. Days left: %(count)s.",
        "Bring back `keys/`, and renew the certificates while the shop runs:",
        "tallystick authority renew",
    )
    NODE_DISK_LOW = Wording(
        "The disk of node %(node)s has only %(left)s free.",
        "Free space on that disk, or enlarge it. When it is full, calls are refused.",
    )
    QUOTA_LOW = Wording(
        "The shop or a customer has used %(percent)s of the ledger's quota %(quota)s.",
        "Calls are refused when it is used up. %(state)s",
    )
    NODE_CLOCK = Wording(
        "Node %(node)s has noticed a wrong clock in the last ten minutes.",
        "Check the clock and the time service (NTP) on each machine with a node.",
    )
    LOG_TIME_AHEAD = Wording(
        "The ledger's time is ahead of the clock, at %(time)s. Until then, calls get that date, "
        "and budgets do not reset.",
        "Check the clock. If it was wrong earlier, wait, and raise the budgets that run out.",
    )
    NODE_ALARM = Wording(
        "Node %(node)s has raised the alarm %(alarm)s in the last ten minutes.",
        "Read the alarm in the file node.log in the node's folder. The monitoring guide has the "
        "cure for each alarm.",
    )
    LEDGER_FINDING = Wording(
        "The ledger needs attention. %(reason)s",
        "Bring back `keys/`, and run any command in the shop's folder. Restarting the shop "
        "restarts its nodes. For details, run:",
        "tallystick status",
    )
    OPERATORS_FINDING = ledger_problems.OPERATORS_FINDING

    NO_RECENT_BACKUP = ledger_problems.NO_RECENT_BACKUP
    NO_BACKUP = Wording(
        "The shop has no backup, so a lost disk would lose every balance.",
        "Stop the shop, bring back `keys/`, and start it once with a location on another machine:",
        "tallystick shop --dir %(directory)s --backup DIRECTORY_OR_S3",
    )
    MISSING_BACKUP = Wording(
        "The shop's backup is missing from %(location)s, so nothing new is saved.",
        "Mount its disk, or put the backup back. It then catches up by itself. Only if the backup "
        "is lost, stop the shop, and start a new backup there:",
        "tallystick shop --dir %(directory)s --new-backup",
    )
    STALE_BACKUP = Wording(
        "The shop's backup in %(location)s %(state)s: %(reason)s",
        "Fix that cause, and the backup catches up by itself. If the backup is damaged, stop the "
        "shop, and start it with another, empty location:",
        "tallystick shop --dir %(directory)s --backup DIRECTORY_OR_S3",
    )
    BACKUP_ON_OWN_DISK = Wording(
        "The backup in %(location)s is on the shop's own file system, so a lost disk would lose "
        "both.",
        "Unless you copy it elsewhere yourself, stop the shop, and start it once with a location "
        "on another machine:",
        "tallystick shop --dir %(directory)s --backup DIRECTORY_OR_S3",
        is_dismissible=True,
    )
    CUSTODY_SEED_NOT_COPIED = Wording(
        "The custody seed has no copy. If the database is lost, only the seed can recover the "
        "money of managed customers.",
        "Write the seed to a file, and keep the file offline:",
        "tallystick gateway custody export custody.seed",
    )
    SHOP_RESTORED = Wording(
        "The shop was restored at %(time)s. It has all changes to customers, API keys and "
        "settings up to %(changes_time)s. %(state)s",
        "Repeat all later revocations, removals, pauses, and changes of budgets and prices. Enter "
        "later top-ups and debits again, with their original IDs.",
        is_dismissible=True,
    )
    LEDGER_RESTORED = Wording(
        "The ledger was restored as decided on %(time)s UTC.",
        "Review the calls that it lost, which stay unpaid:",
        "tallystick console lost-calls",
        is_dismissible=True,
    )
    LEDGER_RESTORED_WITHOUT_CONSOLE = Wording(
        "The ledger was restored as decided on %(time)s UTC.",
        "To find the calls that it lost, compare your server's log with `tallystick reconcile`. "
        "This notice ends after four days.",
    )
    CHANGE_LOST = Wording(
        "A restore or an interruption affects %(customer)s (audit log entry %(entry)s).",
        "The gateway cannot repair this by itself. %(advice)s",
        is_dismissible=True,
    )

    TOP_UPS_OVER_LIMIT = Wording(
        "Top-ups of %(amount)s are pending, because the float's daily limit is %(limit)s, and "
        "%(left)s of it is left.",
        "Raise the limit with the float's OWNER key (in a shop, bring back `keys/`). The "
        "top-ups then complete by themselves, and the same command can lower the limit again:",
        _NEW_FLOAT_KEY,
    )
    TOP_UPS_OVER_BALANCE = Wording(
        "Top-ups of %(amount)s are pending, because the float has only %(left)s.",
        _REFILL_CURE,
        _REFILL,
    )
    PAYMENTS_STUCK = Wording(
        "Top-ups and debits that have been pending for minutes: %(count)s.",
        "This command completes them, or prints what they wait for:",
        "tallystick top-up retry",
    )
    PAYMENT_FAILED = Wording(
        "Payment %(id)s from %(source)s, of %(amount)s, has failed: %(reason)s.",
        "If it is a top-up, credit the amount that you have received. Otherwise, use "
        "`top-up cancel` instead:",
        "tallystick top-up credit CUSTOMER AMOUNT %(unit)s --source %(source)s --id %(id)s",
    )
    PAYMENT_HELD = Wording(
        "Payment %(id)s from %(source)s, of %(amount)s, was partly refunded or is disputed.",
        "Check it at Stripe, and credit the amount that you keep. If you keep nothing, use "
        "`top-up cancel` instead:",
        "tallystick top-up credit %(account)s AMOUNT %(unit)s --source %(source)s --id %(id)s",
    )
    REFUND_NOT_COVERED = stripe_problems.REFUND_NOT_COVERED
    REFUND_NEEDS_REVIEW = stripe_problems.REFUND_NEEDS_REVIEW
    STRIPE_EVENT_UNREADABLE = stripe_problems.STRIPE_EVENT_UNREADABLE
    PAYMENT_DUPLICATE = Wording(
        "Payment %(id)s from %(source)s, of %(amount)s, is held, because the customer has a "
        "payment with this ID and amount from another source.",
        "Cancel it. If it is a different payment, then credit it under another ID:",
        _CANCEL,
    )
    CODE_FAILED = Wording(
        "A redemption code of %(amount)s was not credited: %(reason)s.",
        "Its holder can redeem it for another account. Otherwise, cancel it:",
        _CANCEL,
    )
    FLOAT_KEY_DUE = Wording(
        "The key of the float, which pays the top-ups, %(state)s.",
        "Replace it with the float's OWNER key (in a shop, bring back `keys/`):",
        _NEW_FLOAT_KEY,
    )
    FLOAT_LOW = Wording(
        "The float's balance of %(left)s could run out within a day.", _REFILL_CURE, _REFILL
    )
    FLOAT_LIMIT_LOW = Wording(
        "The float's spending limit of %(limit)s %(state)s.",
        "Wait for the next UTC day, or raise the limit with the float's OWNER key (in a shop, "
        "bring back `keys/`):",
        _NEW_FLOAT_KEY,
    )

    DISPUTES_OPEN = Wording(
        "Disputes that await an answer: %(count)s. The next deadline is %(time)s UTC.",
        "Accept or reject each in the console, or with `tallystick dispute`. Without an answer, a "
        "dispute counts as rejected.",
        page="/disputes",
    )
    WAIVER_REFUSED = claim_problems.WAIVER_REFUSED
    CLAIM_OPEN = claim_problems.CLAIM_OPEN
    PROVIDER_CLAIM_OPEN = claim_problems.PROVIDER_CLAIM_OPEN
    CLAIM_AWAITS_FUNDS = claim_problems.CLAIM_AWAITS_FUNDS
    CLAIMS_LEFT_OUT = claim_problems.CLAIMS_LEFT_OUT
    PROVIDER_CLAIMS_LEFT_OUT = claim_problems.PROVIDER_CLAIMS_LEFT_OUT
    REFUND_REFUSED = claim_problems.REFUND_REFUSED
    CALLS_UNCHARGED = Wording(
        "Some calls were served but could not be charged, the latest at %(time)s UTC.",
        "They stay free. This notice ends after four days. To see the calls and the reasons, run:",
        "tallystick gateway uncharged",
        is_dismissible=True,
    )

    PRICES_NOT_ACCEPTED = Wording(
        "The provider %(provider)s gets no calls for %(model)s: %(reason)s.",
        "Review its current prices, in the console or with --dry-run. Then pause the provider, or "
        "accept the prices:",
        "tallystick gateway accept-provider %(provider)s",
        page="/providers",
    )
    INFLATED_COUNTS = Wording(
        "The provider %(provider)s reports for %(model)s %(ratio)s times the tokens that the hub "
        "counts.",
        "Pause the provider until it has fixed its server:",
        "tallystick gateway pause-provider %(provider)s",
        page="/providers",
    )
    UNCHECKED_OUTPUT = Wording(
        "Since %(time)s UTC, most of what %(provider)s earns for %(model)s is unchecked, because "
        "the hub cannot recount its output, such as repeated characters or short tool calls.",
        "Its counts may be correct. Look at some of its responses, and if they are padded, pause "
        "the provider:",
        "tallystick gateway pause-provider %(provider)s",
        page="/providers",
        is_dismissible=True,
    )
    PROVIDER_REMOVED = Wording(
        "The provider %(provider)s was removed on %(time)s UTC: it %(reason)s.",
        "If you want it back, have it join again, and accept its new file.",
        page="/providers",
        is_dismissible=True,
    )
    PROVIDER_KEY_DUE = Wording(
        "A key of the provider %(provider)s %(state)s.",
        "Have the provider join again, and accept its new file.",
        page="/providers",
    )
    COMMISSION_DUE = Wording(
        "The commission mandate of %(provider)s %(state)s.",
        "Ask the provider to run:",
        "tallystick gateway renew %(provider)s.provider.json",
    )
    WEBHOOK_BEHIND = Wording(
        "The webhook is %(count)s minutes behind, because its receiver does not accept the events.",
        "Make the receiver at webhook.url respond with status 200. The gateway's log has its last "
        "response. No event is lost.",
    )

    GATEWAY_KEY_DUE = Wording(
        "The gateway's key %(file)s %(state)s.",
        "Extend it with your OWNER key (in a shop, bring back `keys/`):",
        "tallystick key extend %(file)s -k %(owner)s",
    )
    OLD_RULES = Wording(
        "The ledger uses rules version %(version)s. Newer rules charge and limit correctly in more "
        "cases.",
        "Install this release wherever the ledger is read or backed up. Then upgrade the rules "
        "with the operator's key (in a shop, bring back `keys/`). This cannot be undone:",
        "tallystick rules upgrade",
    )
    ZONE_DUE = Wording(
        "The time zone table %(zone)s %(state)s.",
        "Renew it with the operator's key (in a shop, bring back `keys/`):",
        "tallystick zone renew %(zone)s",
    )
    API_KEY_DUE = Wording(
        "The API key %(key)s %(state)s.",
        "If it is still needed, extend it:",
        "tallystick gateway restrict %(key)s --expires DATE",
    )
    SPEND_KEY_DUE = Wording(
        "The SPEND key of the API key %(key)s %(state)s.",
        "Ask the customer to extend the key that it gave you:",
        "tallystick key extend KEY",
    )
    MANDATE_DUE = Wording(
        "The mandate of the API key %(key)s to %(provider)s %(state)s.",
        "Ask the customer to run:",
        "tallystick mandate renew %(mandate)s",
    )
    MANDATE_ENDED = Wording(
        "The mandate of the API key %(key)s to %(provider)s %(state)s.",
        "Revoke the API key, or ask the customer for a new mandate, and attach it:",
        "tallystick gateway attach %(key)s --mandate ID",
    )
    GRANT_DUE = Wording(
        "The grant %(grant)s %(state)s.",
        "Ask its sponsor to run:",
        "tallystick grant renew %(grant)s",
    )

    PROBLEMS_LEFT_OUT = Wording(
        "This list leaves out further problems of the kinds above: %(count)s.",
        "They appear as the listed problems end.",
    )

    @property
    def stops_calls(self) -> bool:
        kinds = [*ProblemKind]
        is_urgent = kinds.index(self) <= kinds.index(ProblemKind.ROUTE_DISABLED)
        return is_urgent or self is ProblemKind.PRICES_NOT_ACCEPTED

    def of(self, **values: object) -> "Problem":
        return Problem(self, {name: str(value) for name, value in values.items()})


@dataclass(frozen=True, slots=True)
class Problem:
    kind: ProblemKind
    values: Mapping[str, str]

    @property
    def wording(self) -> Wording:
        return self.kind.value

    @property
    def id(self) -> str:
        """Stays the same while only the problem's figures change."""
        fixed = sorted(each for each in self.values.items() if each[0] not in _CHANGING_VALUES)
        return hashlib.sha256(ascii((self.kind.name, fixed)).encode()).hexdigest()[:16]

    @property
    def command(self) -> str:
        return self.wording.command % {name: shlex.quote(x) for name, x in self.values.items()}

    def cause(self, translate: Callable[[str], str] = str) -> str:
        return self._fill(self.wording.cause, translate)

    def cure(self, translate: Callable[[str], str] = str) -> str:
        return self._fill(self.wording.cure, translate)

    def as_json(self) -> dict[str, str | None]:
        return {
            "kind": self.kind.name.lower(),
            "cause": self.cause(),
            "cure": self.cure(),
            "command": self.command or None,
        }

    def __str__(self) -> str:
        return f"{self.cause()} {self.cure()}" + (f" `{self.command}`." if self.command else "")

    def _fill(self, template: str, translate: Callable[[str], str]) -> str:
        values = dict(self.values)
        if reason := values.get("reason"):
            values["reason"] = translate(reason)
        if state := values.get("state"):
            values["state"] = translate(state) % values
        return translate(template) % values

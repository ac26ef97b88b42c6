"""Tells a caller why no hold fits its funds, and what would."""

from tallystick import CapExceeded, FundsRefused, LimitExceeded, TallystickError
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.funds_wait_queue import MANDATE_EXCEEDED
from tallystick_gateway.billing.spendable import Cure, SpendableAmount
from tallystick_gateway.calls.caps import UnfundedCall
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, FundsBusy


def raise_unless_shortage(error: TallystickError, call: UnfundedCall) -> None:
    """Raises the error of a refused hold, unless a smaller hold could succeed."""
    # The first use of a quote also counts against the ledger's limit on a customer's quotes.
    if isinstance(error, CapExceeded) and call.pricing.quote and not call.pricing.is_redeemed:
        raise refusals.quote_limit() from error
    # A payer without a signer pays under a mandate, which a hold must not outlast.
    if error.code == "EXPIRY_INVALID" and call.payer.signer is None:
        raise refusals.mandate_ends_too_soon() from error
    is_shortage = isinstance(error, FundsRefused | LimitExceeded | FundsBusy)
    if not (is_shortage or error.code == MANDATE_EXCEEDED):
        raise error


def shortage_error(
    error: TallystickError,
    call: UnfundedCall,
    read: SpendableAmount | None,
    fitting_cap: int,
    amounts: AmountFormat,
) -> ApiError:
    """Returns the response to a refused hold, with the amounts that the caller needs for a fix.

    `read` has the payer's funds, and `fitting_cap` is the highest output token limit that they
    cover. If `read` is None, the funds are unknown and `fitting_cap` is ignored.
    """
    refusal = refusals.for_hold(error)
    sentences = [refusal.message, f"This call can cost up to {amounts.format(call.amount)}."]
    cures = [_cure_of(error)]
    if read is not None:
        source, rest = read.refused_by(error)
        sentences.append(f"{source} is {amounts.format(rest)}.")
        short = read.short_of(call.smallest_amount)
        to_raise = {each.cure for each in short or read.short_of(call.amount)}
        cures = [each for each in Cure if each in to_raise] or cures
    if call.request.api.generates:
        cure = " and ".join(each.value for each in cures).capitalize()
        sentences.append(_advice(call.request, None if read is None else fitting_cap, cure))
    refusal.message = " ".join(sentences)
    return refusal


def _cure_of(error: TallystickError) -> Cure:
    """Returns what an error alone suggests. The cause of `FundsBusy` is the ledger's refusal."""
    cause = error.__cause__ if isinstance(error, FundsBusy) else error
    if isinstance(cause, LimitExceeded):
        return Cure.LIMIT
    is_mandate = isinstance(cause, TallystickError) and cause.code == MANDATE_EXCEEDED
    return Cure.MANDATE if is_mandate else Cure.FUNDS


def _advice(request: Request, fitting_cap: int | None, cure: str) -> str:
    """Returns what the user of a refused call can change.

    `fitting_cap` is the highest output token limit that the funds cover. It is 0 if they cover
    none, and None if they are unknown. `cure` is what would let the call be served as it is.
    """
    field, other_cures = request.api.cap_field, f"{cure}, or start a shorter conversation."
    if request.min_cap:  # only a request to compact a conversation has a minimum
        return f"A compaction needs funds for {request.min_cap:,} output tokens. {other_cures}"
    if fitting_cap == 0:
        return f"No {field} would fit: the prompt alone can cost more. {other_cures}"
    if fitting_cap and fitting_cap < request.cap:
        advice, value = f"{field}={fitting_cap} would fit.", fitting_cap
    else:
        advice, value = f"A lower {field} may fit.", request.cap
    # Suggest other remedies first if a lower limit would be too low to be useful, or if the client
    # sent no limit. Such a client may have no setting for it, as is the case with Codex.
    if request.is_cap_added or value // 2 < limits.MIN_USEFUL_CAP:
        return f"{other_cures} {advice}"
    # Claude Code uses the Messages API. With half the limit, its session's next calls fit too.
    if request.api.path == "messages":
        return f"{advice} In Claude Code, set CLAUDE_CODE_MAX_OUTPUT_TOKENS={value // 2}."
    return advice

"""Chooses the calls of one test, each after the result of the one before. No I/O.

SHORT ──refused──▶ REASONING ──failed──▶ SHORT in the next form, or a finding
  └────served──────────┴──▶ HIGH_CAP, if a cap is in question ──refused──▶ the finding CAP
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from tallystick_gateway import limits
from tallystick_gateway.problems.server_faults import ServerFault

_OF_ALL_FORMS: Final = {
    ServerFault.UNREACHABLE,
    ServerFault.TLS,
    ServerFault.TIMEOUT,
    ServerFault.BUSY,
    ServerFault.CREDIT,
}
_MAY_BE_OF_FORM: Final = {ServerFault.NO_MODEL, ServerFault.REFUSED}
_REFUSALS: Final = {ServerFault.CREDIT, ServerFault.ACCESS, ServerFault.BUSY, ServerFault.REFUSED}
_GENERATING_APIS: Final = ("chat/completions", "responses", "messages", "completions")


class CallForm(NamedTuple):
    """What a test call copies from a customer's call."""

    api: str
    is_stream: bool


class Cap(NamedTuple):
    """An output cap. One that the gateway has added falls with the route's default cap."""

    tokens: int
    is_added: bool = False


class Finding(NamedTuple):
    """A fault, with the form that showed it, and the cap that is still in question."""

    fault: ServerFault
    form: CallForm | None = None
    cap: Cap | None = None


class Step(Enum):
    SHORT = auto()
    REASONING = auto()  # for a model that fails if its reasoning is cut off
    HIGH_CAP = auto()


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A running test.

    Attributes:
        started_at: When its first call started.
        forms: The form of the current call, and then those that are left to try.
        high_cap: The cap to compare with a short call's, if any.
        expected: The fault that the previous test has found.
        step: What the current call is for.
        failures: The results of the earlier forms.
    """

    started_at: float
    forms: tuple[CallForm, ...]
    high_cap: Cap | None
    expected: ServerFault | None
    step: Step = Step.SHORT
    failures: tuple[Finding, ...] = ()

    @property
    def form(self) -> CallForm:
        return self.forms[0]

    @property
    def cap(self) -> Cap:
        if self.step is Step.HIGH_CAP and self.high_cap:
            return self.high_cap
        is_short = self.step is Step.SHORT
        return Cap(limits.TEST_CALL_TOKENS if is_short else limits.TEST_REASONING_TOKENS)

    def after(self, fault: ServerFault | None, *, must_wait: bool) -> "Diagnosis | Finding | None":
        """Returns the test with its next call, or its finding, or None if the server has passed."""
        if self.step is Step.HIGH_CAP:
            return (
                Finding(ServerFault.CAP, self.form, self.high_cap) if fault in _REFUSALS else None
            )
        if fault is None:
            return replace(self, step=Step.HIGH_CAP) if self.high_cap else None
        failures = (*self.failures, Finding(fault, self.form, self.high_cap))
        is_confirmed = fault is self.expected and fault not in _MAY_BE_OF_FORM
        if not (must_wait or is_confirmed or fault in _OF_ALL_FORMS):
            may_reason = self.step is Step.SHORT and self.form.api in _GENERATING_APIS
            if fault is ServerFault.REFUSED and may_reason:
                return replace(self, step=Step.REASONING)
            if self.forms[1:]:
                return replace(self, forms=self.forms[1:], step=Step.SHORT, failures=failures)
        return next((x for x in failures if x.fault not in _MAY_BE_OF_FORM), failures[0])


def all_forms(*, generates: bool, streams_first: bool) -> tuple[CallForm, ...]:
    """Returns the forms that a server may have, the most common first."""
    if not generates:
        return tuple(CallForm(api, is_stream=False) for api in ("embeddings", "rerank"))
    modes = streams_first, not streams_first
    return tuple(CallForm(api, is_stream) for api in _GENERATING_APIS for is_stream in modes)

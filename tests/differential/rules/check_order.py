"""The cases for the order of each record kind's checks."""

from tests.differential.cases.channels import CHANNEL_KINDS
from tests.differential.cases.corrections import CORRECTION_KINDS
from tests.differential.cases.debts import DEBT_KINDS
from tests.differential.cases.exchange import EXCHANGE
from tests.differential.cases.grants import GRANT_KINDS
from tests.differential.cases.limits import LIMIT_KINDS
from tests.differential.cases.mandates import MANDATE_KINDS
from tests.differential.cases.meters import METER_KINDS
from tests.differential.cases.money import MONEY_KINDS
from tests.differential.cases.netting import NETTING_KINDS
from tests.differential.cases.prices import PRICE_KINDS
from tests.differential.cases.quotes import QUOTE_KINDS
from tests.differential.cases.recovery import RECOVERY_KINDS
from tests.differential.cases.registry import REGISTRY_KINDS
from tests.differential.cases.reprice import REPRICE_KINDS

KINDS = (
    *MONEY_KINDS,
    EXCHANGE,
    *METER_KINDS,
    *MANDATE_KINDS,
    *QUOTE_KINDS,
    *CHANNEL_KINDS,
    *PRICE_KINDS,
    *LIMIT_KINDS,
    *DEBT_KINDS,
    *CORRECTION_KINDS,
    *REPRICE_KINDS,
    *GRANT_KINDS,
    *REGISTRY_KINDS,
    *RECOVERY_KINDS,
    *NETTING_KINDS,
)

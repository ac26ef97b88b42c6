from tests.apps.gateway.billing.worker import worker
from tests.apps.gateway.hub.card_seller import seller

__all__ = ["seller", "worker"]  # fixtures

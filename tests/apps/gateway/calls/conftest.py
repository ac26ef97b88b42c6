from tests.apps.gateway.billing.worker import worker

__all__ = ["worker"]  # a fixture

"""The providers that sell through a gateway: how they join, whether they sell, what they owe."""

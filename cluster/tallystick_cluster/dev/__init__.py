"""The implementation of `tallystick dev`.

`directory` manages a one-node ledger with a seller and a funded customer. `demo_gateway` runs the
gateway, its other providers and the demo model. `console` sets up the web console.

`tallystick_cluster.testing` runs the command for use in other programs' tests.
"""

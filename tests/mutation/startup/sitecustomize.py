"""Makes each Python process of a mutation run import the instrumented modules."""

import mutation_switch

mutation_switch.install()

"""The read path: state, history, proofs and the audit log."""

"""Key files and signers."""

"""Generated code for version 1 of the public API and the peer protocol."""

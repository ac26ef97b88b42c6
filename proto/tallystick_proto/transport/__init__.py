"""Hand-written transport code: TLS, message framing and the encoding of Submit messages."""

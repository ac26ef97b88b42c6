"""Network code that the node and the SDK share: framing, TLS, codecs, HTTP settings and S3."""

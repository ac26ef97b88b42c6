"""Binary encodings of records, envelopes and blocks."""

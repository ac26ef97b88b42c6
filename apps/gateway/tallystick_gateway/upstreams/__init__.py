"""Calls model servers, and estimates the token counts that they do not report."""

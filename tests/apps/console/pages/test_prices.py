"""The settings that the console prints for clients."""

from tallystick_console.pages.prices import _snippet_values


def test_each_agent_gets_the_newest_plain_model_of_its_vendor():
    claude = ["claude-haiku-3", "claude-opus-4-1", "claude-opus-4-20250514"]
    values = _snippet_values([*claude, "gpt-4o", "gpt-5.5", "gpt-5.5-pro", "gpt-oss-20b"])
    chosen = [values[name] for name in ("codex_model", "opus", "sonnet", "haiku")]
    assert chosen == ['"gpt-5.5"', "claude-opus-4-1", "claude-opus-4-1", "claude-haiku-3"]

"""Sample requests for each API."""

LONG = "one two three four five six seven eight " * 5
PROMPTS = {
    "chat/completions": {"messages": [{"role": "user", "content": LONG}]},
    "completions": {"prompt": LONG},
    "responses": {"input": LONG},
    "messages": {"messages": [{"role": "user", "content": LONG}], "max_tokens": 99},
}
CHAT = "chat/completions"
HELLO = [{"role": "user", "content": "Hello!"}]

"""Holds a two-turn conversation with LangChain, and prints the replies as a JSON list.

Usage: python langchain_client.py BASE_URL API_KEY MODEL chat|responses|messages stream|json
"""

import json
import operator
import sys
from functools import reduce


def chat_model(base_url, api_key, name, api):
    # Each import takes seconds.
    if api == "messages":
        from langchain_anthropic import ChatAnthropic  # noqa: PLC0415

        return ChatAnthropic(model=name, base_url=base_url.removesuffix("/v1"), api_key=api_key)
    from langchain_openai import ChatOpenAI  # noqa: PLC0415

    options = {"use_responses_api": True} if api == "responses" else {}
    return ChatOpenAI(model=name, base_url=base_url, api_key=api_key, **options)


def main(base_url, api_key, name, api, transport):
    model, messages, replies = chat_model(base_url, api_key, name, api), [], []
    for question in ("What is the capital of France?", "And of Italy?"):
        messages.append(("user", question))
        if transport == "stream":
            reply = reduce(operator.add, model.stream(messages))
        else:
            reply = model.invoke(messages)
        messages.append(reply)
        replies.append(reply.text)
    print(json.dumps(replies))


if __name__ == "__main__":
    main(*sys.argv[1:])

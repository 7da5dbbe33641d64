"""The client of OpenAI. The server at the payload's URL responds with the request's `status` and `reply`."""

import json
from typing import Any

import openai
from hourhand import handler
from pydantic import BaseModel


class City(BaseModel):
    name: str


def asking(reply: str, status: int = 200) -> dict[str, Any]:
    return {"model": "m", "messages": [], "extra_body": {"status": status, "reply": reply}}


def choice(**fields: object) -> str:
    return json.dumps({"id": "1", "object": "chat.completion.chunk", "choices": [{"index": 0, **fields}]})


WHOLE = asking(choice(message={"role": "assistant", "content": "hello"}))
PIECES = ['{"name": "Os', 'lo"}']
STREAM = asking("".join(f"data: {choice(delta={'role': 'assistant', 'content': piece})}\n\n" for piece in PIECES))


@handler(timeout="10m")
def blocking(url: str) -> list[object]:
    client = openai.OpenAI(base_url=url, api_key="made-up", max_retries=1)
    seen: list[object] = [client.chat.completions.create(**WHOLE).choices[0].message.content]
    with client.chat.completions.stream(response_format=City, **STREAM) as stream:
        seen += [event.parsed or {} for event in stream if event.type == "content.delta"]
    try:
        client.chat.completions.create(**asking("{}", 429))
    except openai.RateLimitError as error:
        seen.append(error.status_code)
    return seen


@handler(timeout="10m")
async def awaiting(url: str) -> list[object]:
    client = openai.AsyncOpenAI(base_url=url, api_key="made-up", max_retries=1)
    seen: list[object] = [(await client.chat.completions.create(**WHOLE)).choices[0].message.content]
    async with client.chat.completions.stream(response_format=City, **STREAM) as stream:
        seen += [event.parsed or {} async for event in stream if event.type == "content.delta"]
    try:
        await client.chat.completions.create(**asking("{}", 429))
    except openai.RateLimitError as error:
        seen.append(error.status_code)
    return seen

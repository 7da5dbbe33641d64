"""The client of Anthropic. The server at the payload's URL responds with the request's `status` and `reply`."""

import json
from typing import Any

import anthropic
from hourhand import handler


def asking(reply: str, status: int = 200) -> dict[str, Any]:
    return {"model": "m", "max_tokens": 9, "messages": [], "extra_body": {"status": status, "reply": reply}}


def event(type: str, **fields: object) -> str:
    return f"event: {type}\ndata: {json.dumps({'type': type, 'index': 0, **fields})}\n\n"


MESSAGE = {"id": "1", "type": "message", "role": "assistant", "usage": {"input_tokens": 1, "output_tokens": 1}}
WHOLE = asking(json.dumps({**MESSAGE, "content": [{"type": "text", "text": "hello"}]}))
STREAM = asking(
    event("message_start", message={**MESSAGE, "content": []})
    + event("content_block_start", content_block={"type": "tool_use", "id": "2", "name": "city", "input": {}})
    + event("content_block_delta", delta={"type": "input_json_delta", "partial_json": '{"name": "Os'})
    + event("content_block_delta", delta={"type": "input_json_delta", "partial_json": 'lo"}'})
    + event("content_block_stop")
    + event("message_stop")
)


@handler(timeout="10m")
def blocking(url: str) -> list[object]:
    client = anthropic.Anthropic(base_url=url, api_key="made-up", max_retries=1)
    seen: list[object] = [client.messages.create(**WHOLE).content[0].text]
    with client.messages.stream(**STREAM) as stream:
        seen += [each.snapshot for each in stream if each.type == "input_json"]
    try:
        client.messages.create(**asking("{}", 429))
    except anthropic.RateLimitError as error:
        seen.append(error.status_code)
    return seen


@handler(timeout="10m")
async def awaiting(url: str) -> list[object]:
    client = anthropic.AsyncAnthropic(base_url=url, api_key="made-up", max_retries=1)
    seen: list[object] = [(await client.messages.create(**WHOLE)).content[0].text]
    async with client.messages.stream(**STREAM) as stream:
        seen += [each.snapshot async for each in stream if each.type == "input_json"]
    try:
        await client.messages.create(**asking("{}", 429))
    except anthropic.RateLimitError as error:
        seen.append(error.status_code)
    return seen

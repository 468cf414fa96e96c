import os
from typing import Annotated

import httpx2
from fastapi import FastAPI, Header, Request, Response

BANK_URL = os.getenv("BANK_URL", "http://127.0.0.1:8001")
bank = httpx2.AsyncClient(timeout=20)
app = FastAPI()


@app.post("/payments")
async def pay(request: Request, ce_id: Annotated[str, Header()], ce_partitionkey: Annotated[str, Header()]) -> Response:
    headers = {"Idempotency-Key": ce_id, "Account": ce_partitionkey}
    try:
        reply = await bank.post(BANK_URL, headers=headers, content=await request.body())
    except httpx2.TransportError as error:
        return Response(repr(error), 502)
    if reply.status_code == 429:
        return Response(status_code=429, headers={"Retry-After": reply.headers.get("Retry-After", "1")})
    return Response(reply.content, reply.status_code if reply.is_success or reply.status_code == 422 else 502)

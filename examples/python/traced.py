from fastapi import FastAPI, Request, Response
from opentelemetry import propagate, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter()))
tracer = provider.get_tracer("payments")
app = FastAPI()


@app.post("/payments")
async def pay(request: Request) -> Response:
    producer = propagate.extract(request.headers)
    attempt = int(request.headers["ce-attempt"])
    attributes: dict[str, str | int] = {"messaging.message.id": request.headers["ce-id"], "attempt": attempt}
    with tracer.start_as_current_span("process payments", producer, trace.SpanKind.CONSUMER, attributes) as span:
        if attempt == 1:
            span.set_status(trace.StatusCode.ERROR, "simulated outage")
            return Response("simulated outage", 503)
        return Response()

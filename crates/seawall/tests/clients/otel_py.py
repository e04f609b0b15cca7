"""OpenTelemetry's own SDK as a caller, and its protobuf classes as the decoder of exported spans."""

import json
import sys
from http.client import HTTPConnection
from pathlib import Path

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.propagate import inject
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Span, SpanFlags, Status
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.trace import SpanKind


def call(collector: str, requests: str) -> list[object]:
    """Sends each request as the root span of a new trace. Returns each trace's id and status."""
    provider = TracerProvider(resource=Resource({"service.name": "python"}))
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(endpoint=collector)))
    results: list[object] = []
    for address, method, path, headers, body in json.loads(requests):
        with provider.get_tracer("test").start_as_current_span("root", kind=SpanKind.CLIENT) as span:
            inject(headers)
            connection = HTTPConnection(address, timeout=60)
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            response.read()
            results.append([f"{span.get_span_context().trace_id:032x}", response.status])
    return results


def attributes(message: Span) -> dict[str, object]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in message.attributes}


def decode(file: str) -> list[object]:
    """Concatenated protobuf messages are one message, so the file holds all request bodies."""
    request = ExportTraceServiceRequest.FromString(Path(file).read_bytes())
    size = request.ByteSize()
    request.DiscardUnknownFields()
    assert request.ByteSize() == size, "a field is not in OTLP's schema"
    return [
        {
            "trace": span.trace_id.hex(),
            "id": span.span_id.hex(),
            "parent": span.parent_span_id.hex(),
            "is_parent_remote": bool(span.flags & SpanFlags.SPAN_FLAGS_CONTEXT_IS_REMOTE_MASK),
            "state": span.trace_state,
            "name": span.name,
            "kind": Span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_").lower(),
            "start": span.start_time_unix_nano,
            "end": span.end_time_unix_nano,
            "is_error": span.status.code == Status.STATUS_CODE_ERROR,
            "attributes": attributes(span),
            "resource": attributes(of_resource.resource),
        }
        for of_resource in request.resource_spans
        for of_scope in of_resource.scope_spans
        for span in of_scope.spans
    ]


json.dump({"call": call, "decode": decode}[sys.argv[1]](*sys.argv[2:]), sys.stdout)

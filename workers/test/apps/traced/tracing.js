// OpenTelemetry's instrumentation for Socket.IO, with a tracer that prints the event of each span.
"use strict";

const { INVALID_SPAN_CONTEXT, trace } = require("@opentelemetry/api");
const { SocketIoInstrumentation } = require("@opentelemetry/instrumentation-socket.io");

function startSpan(_name, { attributes }) {
  console.log("span", attributes["messaging.socket.io.event_name"]);
  return trace.wrapSpanContext(INVALID_SPAN_CONTEXT);
}

new SocketIoInstrumentation().setTracerProvider({ getTracer: () => ({ startSpan }) });

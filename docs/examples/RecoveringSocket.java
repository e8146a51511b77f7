import io.socket.client.IO;
import io.socket.client.Manager;
import io.socket.client.Socket;
import io.socket.emitter.Emitter;
import io.socket.parser.Packet;
import io.socket.parser.Parser;
import io.socket.thread.EventThread;
import java.net.URI;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import okhttp3.Call;
import okhttp3.OkHttpClient;
import org.json.JSONArray;
import org.json.JSONObject;

/** Adds connection state recovery to socket.io-client 2.1. Create one for each login. */
public final class RecoveringSocket {
    private static final String RECOVERY = "flotilla:recovery";

    private final Socket socket;
    private final Emitter handlers = new Emitter();
    // Only the library's event thread uses the fields below. It sends `auth` at each connect.
    private final Map<String, String> auth = new HashMap<>();
    private final List<Object[]> earlyEvents = new ArrayList<>();
    private boolean expectsPid;
    private boolean hasOffsets;

    public RecoveringSocket(URI uri, IO.Options options) {
        Map<String, String> given = options.auth;
        if (given != null) auth.putAll(given);
        auth.put(RECOVERY, "true");
        options.auth = auth;
        options.forceNew = true;
        socket = IO.socket(uri, options);
        options.auth = given; // The next login may use the same options.
        // The library has filled in its default by now, and reads this field at each connect.
        options.callFactory = withoutRetries(options.callFactory);

        socket.io().on(Manager.EVENT_OPEN, args -> earlyEvents.clear());
        socket.io().on(Manager.EVENT_PACKET, args -> handlePacket((Packet<?>) args[0]));
        socket.onAnyIncoming(this::handleEvent);
        socket.on(Socket.EVENT_CONNECT, args -> {
            handlers.emit(Socket.EVENT_CONNECT);
            for (Object[] event : earlyEvents) handleEvent(event);
            earlyEvents.clear();
            if (!expectsPid) handlers.emit("reload");
        });
        socket.on(Socket.EVENT_CONNECT_ERROR, args -> handlers.emit(Socket.EVENT_CONNECT_ERROR, args));
        socket.on(Socket.EVENT_DISCONNECT, args -> {
            if (!socket.isActive()) forget();
            handlers.emit(Socket.EVENT_DISCONNECT, args);
        });
    }

    /** The event "reload" fires after each connect that may have lost events. */
    public void on(String event, Emitter.Listener handler) {
        handlers.on(event, handler);
    }

    public void emit(String event, Object... args) {
        socket.emit(event, args);
    }

    /** Replaces a value of `auth` for the same user, such as an expired token. */
    public void refresh(String key, String value) {
        EventThread.exec(() -> auth.put(key, value));
    }

    public void connect() {
        socket.connect();
    }

    /** Ends the login, also while the client is offline. */
    public void disconnect() {
        socket.disconnect();
        EventThread.exec(this::forget);
    }

    /** OkHttp would silently retry a broken poll, and the events of that poll would be lost. */
    private static Call.Factory withoutRetries(Call.Factory factory) {
        // The timeout must exceed the ping interval, for which a poll can stay open.
        if (factory == null) factory = new OkHttpClient.Builder().readTimeout(1, TimeUnit.MINUTES).build();
        if (!(factory instanceof OkHttpClient)) return factory;
        return ((OkHttpClient) factory).newBuilder().retryOnConnectionFailure(false).build();
    }

    private void forget() {
        auth.remove("pid");
        auth.remove("offset");
    }

    private void handlePacket(Packet<?> packet) {
        if (packet.type == Parser.CONNECT) {
            JSONObject answer = (JSONObject) packet.data;
            expectsPid = answer.has(RECOVERY);
            hasOffsets = expectsPid || answer.has("pid");
            forget();
        } else if (!socket.connected() && packet.data instanceof JSONArray) {
            // `onAnyIncoming` misses the events before the CONNECT.
            JSONArray data = (JSONArray) packet.data;
            Object[] event = new Object[data.length()];
            for (int i = 0; i < event.length; i++) event[i] = data.isNull(i) ? null : data.opt(i);
            earlyEvents.add(event);
        }
    }

    private void handleEvent(Object... event) {
        if (expectsPid && RECOVERY.equals(event[0])) {
            expectsPid = false;
            JSONObject recovery = (JSONObject) event[1];
            if (!recovery.isNull("pid")) {
                auth.put("pid", recovery.optString("pid"));
                auth.put("offset", recovery.optString("offset"));
            }
            if (!recovery.optBoolean("recovered")) handlers.emit("reload");
            return;
        }
        int end = event.length;
        // An event that expects an ack ends with the callback.
        Object last = event[end - 1];
        if (hasOffsets && end > 1 && (last == null || last instanceof String)) {
            end--;
            if (last != null && auth.containsKey("pid")) auth.put("offset", (String) last);
        }
        handlers.emit(event[0].toString(), Arrays.copyOfRange(event, 1, end));
    }
}

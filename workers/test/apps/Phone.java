import io.socket.client.IO;
import java.net.URI;
import java.util.Collections;
import java.util.concurrent.TimeUnit;
import okhttp3.OkHttpClient;

/** A polling client with the helper of docs/guides/client-libraries.md. Its second argument is its user, and the source of its HTTP client. */
public final class Phone {
    public static void main(String[] args) throws InterruptedException {
        OkHttpClient own = new OkHttpClient.Builder().readTimeout(1, TimeUnit.MINUTES).addInterceptor(chain -> {
            System.out.println("own client");
            return chain.proceed(chain.request());
        }).build();
        IO.Options options = new IO.Options();
        options.transports = new String[] {"polling"};
        options.reconnectionDelay = 50;
        options.auth = Collections.singletonMap("user", args[1]);
        if (args[1].equals("option")) options.callFactory = own;
        if (args[1].equals("default")) IO.setDefaultOkHttpCallFactory(own);

        RecoveringSocket socket = new RecoveringSocket(URI.create(args[0]), options);
        socket.on("reload", values -> System.out.println("reload"));
        socket.on("welcome", values -> System.out.println("welcome"));
        socket.on("said", values -> System.out.println(values[0]));
        socket.connect();
        Thread.currentThread().join();
    }
}

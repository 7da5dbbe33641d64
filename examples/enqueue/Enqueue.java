// Enqueues jobs over HTTP, with the standard library of Java 17 or newer alone: copy enqueue() into your service.
//
// HOURHAND_TOKEN is what `hourhand token add NAME --role enqueue` prints. HOURHAND_URL is the runner's address.

import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Objects;
import java.util.UUID;
import java.util.regex.Pattern;

public class Enqueue {
    static final String URL = System.getenv().getOrDefault("HOURHAND_URL", "http://127.0.0.1:7676");
    static final int ANSWER_WITHIN_MS = 5_000;
    static final Duration GIVE_UP_AFTER = Duration.ofSeconds(30);

    /** The result is created, or kept if the same job exists already. */
    record Enqueued(String id, String result) {}

    /**
     * Enqueues a job that is due after the delay. The payload is JSON. The job gets a new id if the id is null.
     *
     * <p>While Hourhand is busy or out of reach, the call is repeated. A store that has the id ignores the repeat.
     */
    static Enqueued enqueue(String kind, String payload, Duration delay, String id)
            throws IOException, InterruptedException {
        id = Objects.requireNonNullElseGet(id, () -> UUID.randomUUID().toString());
        String job = "{\"kind\": %s, \"id\": %s, \"delay\": \"%sms\", \"payload\": %s}"
                .formatted(quote(kind), quote(id), Math.max(0, delay.toMillis()), payload);
        long start = System.nanoTime();
        long giveUp = start + GIVE_UP_AFTER.toNanos();
        // A repeat sends the time since the first try, so that it doesn't undo a cancel.
        for (long ageMs = 0; true; ageMs = (System.nanoTime() - start) / 1_000_000) {
            String why;
            boolean repeat = true;
            int waitS = 1;
            try {
                HttpURLConnection http = post(job.getBytes(StandardCharsets.UTF_8), ageMs);
                int status = http.getResponseCode();
                String answer;
                try (var body = status < 400 ? http.getInputStream() : http.getErrorStream()) {
                    answer = body == null ? "" : new String(body.readAllBytes(), StandardCharsets.UTF_8);
                }
                String result = field(answer, "result");
                if (status < 300 && result != null) {
                    return new Enqueued(id, result);
                }
                why = Objects.requireNonNullElse(field(answer, "detail"), "no answer from Hourhand: status " + status);
                repeat = status < 300 || status == 429 || status >= 500;
                waitS = Math.max(waitS, http.getHeaderFieldInt("Retry-After", 0));
            } catch (IOException error) {
                why = "no answer from Hourhand: " + error;
            }
            if (!repeat || Duration.ofSeconds(waitS).toNanos() > giveUp - System.nanoTime()) {
                throw new IOException("job " + id + ": " + why);
            }
            Thread.sleep(waitS * 1_000L);
        }
    }

    static HttpURLConnection post(byte[] job, long ageMs) throws IOException {
        var http = (HttpURLConnection) URI.create(URL.replaceAll("/+$", "") + "/v1/jobs").toURL().openConnection();
        http.setConnectTimeout(ANSWER_WITHIN_MS);
        http.setReadTimeout(ANSWER_WITHIN_MS);
        // Following a redirect could turn the POST into a GET, whose answer would look like a success.
        http.setInstanceFollowRedirects(false);
        http.setRequestProperty("Authorization", "Bearer " + System.getenv("HOURHAND_TOKEN"));
        http.setRequestProperty("Content-Type", "application/json");
        http.setRequestProperty("Hourhand-Age", Long.toString(ageMs));
        http.setDoOutput(true);
        try (var body = http.getOutputStream()) {
            body.write(job);
        }
        return http;
    }

    /** A text as a JSON string. */
    static String quote(String text) {
        var json = new StringBuilder("\"");
        for (char c : text.toCharArray()) {
            json.append(c < ' ' || c == '"' || c == '\\' ? "\\u%04x".formatted((int) c) : c);
        }
        return json.append('"').toString();
    }

    /** A string of the answer, with its escapes, or null. Use your JSON library here, if you have one. */
    static String field(String answer, String key) {
        var found = Pattern.compile("\"" + key + "\":\"((?:[^\"\\\\]++|\\\\.)*+)\"").matcher(answer);
        return found.find() ? found.group(1) : null;
    }

    public static void main(String[] args) throws IOException, InterruptedException {
        long order = args.length > 0 ? Long.parseLong(args[0]) : 54;
        String payload = "{\"id\": " + order + ", \"state\": " + quote("unpaid") + ", \"pay_by_ms\": 0}";
        Enqueued done = enqueue("order_close", payload, Duration.ofMinutes(30), "order-" + order);
        System.out.println(done.id() + " " + done.result());
    }
}

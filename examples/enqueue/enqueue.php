<?php
// Enqueues jobs over HTTP, with PHP 8.2 or newer and no package: copy enqueue() into your service.
//
// HOURHAND_TOKEN is what `hourhand token add NAME --role enqueue` prints. HOURHAND_URL is the runner's address.

declare(strict_types=1);

const ANSWER_WITHIN_S = 5;
const GIVE_UP_AFTER_S = 30;

/**
 * Enqueues a job that is due after $delay, such as '30m'. Returns its id and the result: created, or kept if there was one.
 *
 * While Hourhand is busy or out of reach, the call is repeated. A store that has the id ignores the repeat.
 *
 * @return array{id: string, result: string}
 */
function enqueue(string $kind, mixed $payload, string $delay = '0', ?string $id = null): array
{
    $id ??= bin2hex(random_bytes(16));
    $url = rtrim(getenv('HOURHAND_URL') ?: 'http://127.0.0.1:7676', '/') . '/v1/jobs';
    $headers = ['Authorization: Bearer ' . getenv('HOURHAND_TOKEN'), 'Content-Type: application/json'];
    $context = stream_context_create(['http' => [
        'method' => 'POST',
        'content' => json_encode(compact('kind', 'payload', 'delay', 'id'), JSON_THROW_ON_ERROR),
        'timeout' => ANSWER_WITHIN_S,
        'ignore_errors' => true, // Their text says what is wrong.
        'follow_location' => 0,
    ]]);
    $giveUp = hrtime()[0] + GIVE_UP_AFTER_S;
    $start = hrtime(true);
    // A repeat sends the time since the first try, so that it doesn't undo a cancel.
    for ($ageMs = 0; true; $ageMs = intdiv(hrtime(true) - $start, 1_000_000)) {
        stream_context_set_option($context, 'http', 'header', [...$headers, "Hourhand-Age: $ageMs"]);
        $stream = @fopen($url, 'r', false, $context);
        $answer = $stream ? json_decode((string) stream_get_contents($stream), true) : null;
        $head = $stream ? implode("\n", stream_get_meta_data($stream)['wrapper_data']) : '';
        $status = is_array($answer) ? (int) substr($head, strlen('HTTP/1.1 '), 3) : 0;
        if ($status >= 200 && $status < 300) {
            return $answer;
        }
        $why = $answer['detail'] ?? 'no answer from Hourhand: ' . (error_get_last()['message'] ?? $head);
        $wait = preg_match('/^Retry-After: *(\d+)/im', $head, $found) ? max(1, (int) $found[1]) : 1;
        $repeat = $status === 0 || $status === 429 || $status >= 500;
        if (!$repeat || hrtime()[0] + $wait > $giveUp) {
            throw new RuntimeException("job $id: $why");
        }
        sleep($wait);
    }
}

$order = (int) ($argv[1] ?? 54);
$done = enqueue('order_close', ['id' => $order, 'state' => 'unpaid', 'pay_by_ms' => 0], '30m', "order-$order");
echo "{$done['id']} {$done['result']}\n";

<?php
// Runs functions of your application for the jobs that a webhook handler posts. It needs PHP 8.2 or newer and no package.
//
// HOURHAND_WEBHOOK_SECRET is the runner's secret, or several with spaces between them.

declare(strict_types=1);

namespace Hourhand;

/** A payload of 1 MiB in base64, and the rest of its job. */
const BODY_BYTES_MAX = 2 << 20;
const AGE_S_MAX = 300;

/** Makes the job a dead letter. Any other failure is retried. */
class Permanent extends \Exception
{
}

// A crash or an exit would have the status 200. So each request is a failure until its function has returned.
header('Hourhand-Outcome: retry', true, 500);
header('Content-Type: text/plain; charset=utf-8');
ob_start();

/** @param array<string, callable(mixed, array<string, mixed>): mixed> $functions By kind. Each gets the payload and the job. */
function receive(array $functions): never
{
    $job = json_decode(verified_body(), true, flags: JSON_THROW_ON_ERROR | JSON_BIGINT_AS_STRING);
    $job['webhook_id'] = $_SERVER['HTTP_WEBHOOK_ID'];
    $job['deadline_ms'] = (int) ($_SERVER['HTTP_HOURHAND_DEADLINE'] ?? PHP_INT_MAX);
    if ($job['deadline_ms'] <= microtime(true) * 1000) {
        answer('unavailable', 408, 'the deadline passed before a worker took the request: check the workers and the clocks');
    }
    $function = $functions[$job['kind']] ?? answer('retry', 404, "no function for the kind {$job['kind']}");
    try {
        $result = $function(isset($job['payload_base64']) ? base64_decode($job['payload_base64']) : $job['payload'], $job);
    } catch (Permanent $error) {
        answer('permanent', 422, $error->getMessage());
    } catch (\Throwable $error) {
        error_log("job {$job['id']} failed: $error");
        answer('retry', 500, $error::class . ': ' . $error->getMessage());
    }
    if ($result instanceof \Generator) {
        answer('permanent', 422, 'expected a result, got a generator that has not run: remove yield, or loop over it');
    }
    $json = $result === null ? '' : json_encode($result);
    if ($json === false) {
        error_log("job {$job['id']} completes without a result: " . json_last_error_msg());
    }
    answer('completed', 200, (string) $json);
}

function verified_body(): string
{
    $timestamp = $_SERVER['HTTP_WEBHOOK_TIMESTAMP'] ?? '';
    if (abs(time() - (int) $timestamp) > AGE_S_MAX) {
        answer('unavailable', 401, 'expected a current Webhook-Timestamp: check the clocks of runner and receiver');
    }
    // A longer body fails the check of its signature.
    $body = file_get_contents('php://input', length: BODY_BYTES_MAX);
    $signed = ($_SERVER['HTTP_WEBHOOK_ID'] ?? '') . ".$timestamp.$body";
    foreach (preg_split('/\s+/', trim((string) getenv('HOURHAND_WEBHOOK_SECRET'))) as $secret) {
        $key = str_starts_with($secret, 'whsec_') ? (string) base64_decode(substr($secret, 6), true) : '';
        if (strlen($key) < 16) {
            answer('unavailable', 503, 'HOURHAND_WEBHOOK_SECRET: expected whsec_ and at least 16 bytes in base64');
        }
        $expected = 'v1,' . base64_encode(hash_hmac('sha256', $signed, $key, true));
        foreach (explode(' ', $_SERVER['HTTP_WEBHOOK_SIGNATURE'] ?? '') as $signature) {
            if (hash_equals($expected, $signature)) {
                return $body;
            }
        }
    }
    answer('unavailable', 401, 'invalid signature: give the receiver and the runner the same secret');
}

function answer(string $outcome, int $status, string $body): never
{
    // Warnings and other output belong in the log, not in the result.
    for ($level = ob_get_level(); $level > 0; $level--) {
        if ($printed = ob_get_clean()) {
            error_log("a job printed: $printed");
        }
    }
    if (headers_sent()) {
        exit("flush() or ob_flush() sent a failure before the function ended: remove it. The outcome was $outcome $body");
    }
    header("Hourhand-Outcome: $outcome", true, $status);
    exit($body);
}

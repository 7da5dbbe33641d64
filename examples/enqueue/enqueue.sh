#!/bin/sh
# Enqueues jobs over HTTP with curl 7.71 or newer: copy enqueue into your script.
#
# HOURHAND_TOKEN is what `hourhand token add NAME --role enqueue` prints. HOURHAND_URL is the runner's address.
set -eu

# enqueue KIND PAYLOAD [DELAY [ID]]: enqueues a job that is due after DELAY, such as 30m. PAYLOAD is JSON.
# Prints the id of the job and the result: created, or kept if there was one.
#
# While Hourhand is busy or out of reach, curl repeats the call. A store that has the id ignores the repeat.
enqueue() {
    url=${HOURHAND_URL:-http://127.0.0.1:7676}
    id=${4:-$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')}
    # The key marks all tries as one request, so that a repeat doesn't bring back its job after a cancel.
    key=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
    # Token and payload are no arguments: other users could read them in the list of processes.
    answer=$(printf '{"kind":"%s","payload":%s,"delay":"%s","id":"%s"}' "$1" "$2" "${3:-0}" "$id" |
        curl --silent --show-error --max-time 5 --retry 30 --retry-delay 1 --retry-max-time 30 --retry-all-errors \
            --header @/dev/fd/3 --data-binary @- "${url%/}/v1/jobs" 3<<END
Authorization: Bearer ${HOURHAND_TOKEN:-}
Content-Type: application/json
Idempotency-Key: $key
END
    ) || true
    case $answer in
    *'"result":'*) echo "$id $(echo "$answer" | sed 's/.*"result":"\([a-z]*\)".*/\1/')" ;;
    *)
        printf 'job %s: %s\n' "$id" "${answer:-no answer from Hourhand}" | sed -E 's/\{.*"detail":"(([^"\\]|\\.)*)".*/\1/' >&2
        return 1
        ;;
    esac
}

order=${1:-54}
enqueue order_close "{\"id\":$order,\"state\":\"unpaid\",\"pay_by_ms\":0}" 30m "order-$order"

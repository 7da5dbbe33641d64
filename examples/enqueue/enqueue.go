// Enqueues jobs over HTTP, with the standard library of Go 1.24 or newer alone: copy enqueue into your service.
//
// HOURHAND_TOKEN is what `hourhand token add NAME --role enqueue` prints. HOURHAND_URL is the runner's address.
package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

const giveUpAfter = 30 * time.Second

var (
	url    = strings.TrimRight(cmp.Or(os.Getenv("HOURHAND_URL"), "http://127.0.0.1:7676"), "/") + "/v1/jobs"
	client = http.Client{
		Timeout: 5 * time.Second,
		// Following a redirect could turn the POST into a GET, whose answer would look like a success.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
)

// A job as Hourhand has it. Result is created, or kept if the same job exists already.
type enqueued struct{ ID, Result, Detail string }

// Enqueues a job that is due after delay. It gets a new id if id is empty.
//
// While Hourhand is busy or out of reach, the call is repeated. A store that has the id ignores the repeat.
func enqueue(kind string, payload any, delay time.Duration, id string) (enqueued, error) {
	id = cmp.Or(id, rand.Text())
	job, err := json.Marshal(map[string]any{
		"kind": kind, "payload": payload, "delay": fmt.Sprintf("%dms", delay.Milliseconds()), "id": id,
	})
	if err != nil {
		return enqueued{}, err
	}
	start := time.Now()
	giveUp := start.Add(giveUpAfter)
	// A repeat sends the time since the first try, so that it doesn't undo a cancel.
	for age := time.Duration(0); ; age = time.Since(start) {
		done, wait, err := post(job, age)
		if err == nil {
			return done, nil
		}
		if wait == 0 || time.Now().Add(wait).After(giveUp) {
			return done, fmt.Errorf("job %s: %w", id, err)
		}
		time.Sleep(wait)
	}
}

// Sends a job once. After an error, wait says when to repeat the call, and 0 that this is useless.
func post(job []byte, age time.Duration) (answer enqueued, wait time.Duration, err error) {
	request, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(job))
	if err != nil {
		return answer, 0, err
	}
	request.Header.Set("Authorization", "Bearer "+os.Getenv("HOURHAND_TOKEN"))
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Hourhand-Age", fmt.Sprint(age.Milliseconds()))
	response, err := client.Do(request)
	if err != nil {
		return answer, time.Second, err
	}
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil {
		return answer, time.Second, fmt.Errorf("no answer from Hourhand: %w", err)
	}
	switch status := response.StatusCode; {
	case status < 300:
		return answer, 0, nil
	case status == http.StatusTooManyRequests, status >= 500:
		seconds, _ := strconv.Atoi(response.Header.Get("Retry-After"))
		wait = time.Duration(max(seconds, 1)) * time.Second
	}
	return answer, wait, fmt.Errorf("%s", answer.Detail)
}

func main() {
	order := "54"
	if len(os.Args) > 1 {
		order = os.Args[1]
	}
	payload := map[string]any{"id": json.Number(order), "state": "unpaid", "pay_by_ms": 0}
	done, err := enqueue("order_close", payload, 30*time.Minute, "order-"+order)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(done.ID, done.Result)
}

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// embed handles a child job. After a 429, it snoozes, which frees the worker and spends no attempt.
func (p pipeline) embed(ctx context.Context, page Page, _ *settle.Delivery) (Vector, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, p.embeddings, strings.NewReader(page.Text))
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if seconds, err := strconv.Atoi(response.Header.Get("Retry-After")); err == nil && response.StatusCode == http.StatusTooManyRequests {
		fmt.Fprintf(p.out, "page %d: 429, trying again in %d s\n", page.Number, seconds)
		return nil, job.Snooze(time.Duration(seconds) * time.Second)
	}
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the embedding API answered %s", response.Status)
	}
	var vector Vector
	if err := json.NewDecoder(response.Body).Decode(&vector); err != nil {
		return nil, err
	}
	fmt.Fprintf(p.out, "page %d: embedded\n", page.Number)
	return vector, nil
}

// fakeAPI stands for an embedding service with a rate limit. It rejects every fourth request.
type fakeAPI struct{ requests atomic.Int64 }

func (f *fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if f.requests.Add(1)%4 == 0 {
		w.Header().Set("Retry-After", "1")
		http.Error(w, "too many requests", http.StatusTooManyRequests)
		return
	}
	fmt.Fprintf(w, "[%d, 0.5]", r.ContentLength)
}

package main

import (
	"encoding/json"
	"log"
	"os"
	"sync"
	"time"
)

// maxLoggedRepeats limits how often one error is logged with its time. The report counts every occurrence.
const maxLoggedRepeats = 20

// report is the result of a run. Report in __init__.py describes the fields.
type report struct {
	Succeeded map[string]int `json:"succeeded"`
	Errors    map[string]int `json:"errors"`
	Gap       float64        `json:"longest_gap_seconds"`
	Slowest   float64        `json:"slowest_seconds"`
	Duration  float64        `json:"seconds"`

	mutex          sync.Mutex
	began, lastPut time.Time
	hasEnded       bool
	revisions      []int64
}

func newReport() *report {
	return &report{Succeeded: map[string]int{}, Errors: map[string]int{}, began: time.Now(), lastPut: time.Now()}
}

func (r *report) record(kind string, sent time.Time, err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.Slowest = max(r.Slowest, time.Since(sent).Seconds())
	if err == nil {
		r.Succeeded[kind]++
		return
	}
	text := kind + ": " + err.Error()
	if r.Errors[text]++; r.Errors[text] <= maxLoggedRepeats {
		log.Printf("%s (after %v)", text, time.Since(sent))
	}
}

func (r *report) acknowledge(revision int64) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if !r.hasEnded {
		r.Gap, r.lastPut = max(r.Gap, time.Since(r.lastPut).Seconds()), time.Now()
	}
	r.revisions = append(r.revisions, revision)
}

// endLoad counts a gap that is still open. Later pauses are no gaps, because no new puts are sent.
func (r *report) endLoad() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.Gap = max(r.Gap, time.Since(r.lastPut).Seconds())
	r.Duration, r.hasEnded = time.Since(r.began).Seconds(), true
}

func (r *report) print() {
	if err := json.NewEncoder(os.Stdout).Encode(r); err != nil {
		log.Fatal(err)
	}
}

// Command faulty is an example service with faults that no health check detects. It listens on $PORT and
// responds after $LATENCY, by default 10ms. If $ERROR_PERCENT is set, that share of its responses has
// status 500. A request for /slow makes the instance that receives it 50 times slower.
package main

import (
	"cmp"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

func main() {
	errorPercent, _ := strconv.ParseFloat(os.Getenv("ERROR_PERCENT"), 64)
	latency, _ := time.ParseDuration(os.Getenv("LATENCY"))
	var slow atomic.Bool
	http.HandleFunc("/slow", func(w http.ResponseWriter, _ *http.Request) {
		slow.Store(true)
		fmt.Fprintf(w, "instance %s is now slow\n", os.Getenv("FAIRLEAD_INSTANCE"))
	})
	http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		delay := cmp.Or(latency, 10*time.Millisecond)
		if slow.Load() {
			delay *= 50
		}
		time.Sleep(delay)
		if 100*rand.Float64() < errorPercent {
			http.Error(w, "internal error", http.StatusInternalServerError)
			return
		}
		fmt.Fprintf(w, "ok from %s\n", os.Getenv("FAIRLEAD_REVISION"))
	})
	log.Fatal(http.ListenAndServe("0.0.0.0:"+os.Getenv("PORT"), nil))
}

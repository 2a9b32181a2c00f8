// Command storefront is the workload of the badreleases benchmark. It listens on $PORT, and has the fault that $FAULT
// names. It logs each request that has a Visit header, so that the benchmark knows which release got it, and how often.
package main

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"time"
)

var release, fault = os.Getenv("RELEASE"), os.Getenv("FAULT")

func main() {
	asset := fmt.Sprintf("/app.%.8x.js", sha256.Sum256([]byte(release)))
	http.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, asset) })
	http.HandleFunc(asset, func(http.ResponseWriter, *http.Request) {})
	http.HandleFunc("/cart", cart)
	http.HandleFunc("/price", price)
	http.HandleFunc("/checkout", checkout)
	log.Fatal(http.ListenAndServe(":"+os.Getenv("PORT"), http.HandlerFunc(serve)))
}

func serve(w http.ResponseWriter, r *http.Request) {
	if visit := r.Header.Get("Visit"); visit != "" {
		fmt.Println("visit", visit, release, time.Now().UnixNano())
	}
	if fault == "everything" || fault == "flaky" && rand.N(100) < 5 {
		fail(w)
		return
	}
	http.DefaultServeMux.ServeHTTP(w, r)
}

func fail(w http.ResponseWriter) { w.WriteHeader(http.StatusInternalServerError) }

func cart(w http.ResponseWriter, r *http.Request) {
	switch fault {
	case "cart":
		fail(w)
	case "hang":
		<-r.Context().Done()
	}
}

func price(w http.ResponseWriter, _ *http.Request) {
	field := "price"
	if fault == "renamed" {
		field = "cost"
	}
	fmt.Fprint(w, field, "=1")
}

// checkout needs the price from the service in $PRICES.
func checkout(w http.ResponseWriter, r *http.Request) {
	req, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://"+os.Getenv("PRICES")+"/price", nil)
	if err != nil {
		log.Fatal(err)
	}
	req.Header.Set("Visit", r.Header.Get("Visit"))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		fail(w)
		return
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || string(body) != "price=1" {
		fail(w)
	}
}

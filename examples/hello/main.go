// Command hello is an example service. It listens on $PORT, logs each request, and responds with a
// greeting and its revision name.
package main

import (
	"cmp"
	"fmt"
	"log"
	"net/http"
	"os"
)

func main() {
	greeting := cmp.Or(os.Getenv("GREETING"), "hello")
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Println(r.Method, r.URL.Path)
		fmt.Fprintf(w, "%s from %s\n", greeting, os.Getenv("FAIRLEAD_REVISION"))
	})
	log.Fatal(http.ListenAndServe("0.0.0.0:"+os.Getenv("PORT"), nil))
}

// Command meshecho stands in for the suite's image echo-advanced, which is built from Istio's source. It has the
// part that the HTTP mesh cases use: a server that describes each request and, under the name client, a client.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strings"
)

func main() {
	if filepath.Base(os.Args[0]) != "client" {
		log.Fatal(http.ListenAndServe(":8080", http.HandlerFunc(describe)))
	}
	if err := client(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func describe(w http.ResponseWriter, r *http.Request) {
	hostname, _ := os.Hostname()
	fmt.Fprintf(w, "Hostname=%s\nHost=%s\nMethod=%s\nURL=%s\n", hostname, r.Host, r.Method, r.URL)
	printHeader(w, "RequestHeader", r.Header)
}

func printHeader(w io.Writer, field string, h http.Header) {
	for name, values := range h {
		for _, value := range values {
			fmt.Fprintf(w, "%s=%s:%s\n", field, name, value)
		}
	}
}

func client(url string, args []string) error {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	flag.StringVar(&req.Method, "method", req.Method, "")
	flag.Func("H", "NAME:VALUE", func(header string) error {
		name, value, _ := strings.Cut(header, ":")
		req.Header.Add(name, value)
		return nil
	})
	count := flag.Int("count", 1, "")
	if err := flag.CommandLine.Parse(args); err != nil {
		return err
	}
	for range *count {
		resp, err := http.DefaultTransport.RoundTrip(req)
		if err != nil {
			return err
		}
		fmt.Printf("StatusCode=%d\n", resp.StatusCode)
		printHeader(os.Stdout, "ResponseHeader", resp.Header)
		_, err = io.Copy(os.Stdout, resp.Body)
		if resp.Body.Close(); err != nil {
			return err
		}
		fmt.Println()
	}
	return nil
}

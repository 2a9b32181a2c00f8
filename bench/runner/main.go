// Command runner lets a benchmark act as an instance. It serves HTTP on $PORT at $LISTEN_IP, by default 127.0.0.1.
// POST /run executes the JSON list of arguments in the body, and responds with the output.
// GET /hold?to=HOST:PORT&n=N opens N connections, makes a request on each, and keeps them.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
)

func main() {
	http.HandleFunc("POST /run", func(w http.ResponseWriter, r *http.Request) {
		var args []string
		var out []byte
		err := json.NewDecoder(r.Body).Decode(&args)
		if err == nil {
			out, err = exec.Command(args[0], args[1:]...).CombinedOutput()
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
		w.Write(out)
	})
	var held []net.Conn
	http.HandleFunc("GET /hold", func(w http.ResponseWriter, r *http.Request) {
		n, _ := strconv.Atoi(r.FormValue("n"))
		for range n {
			conn, err := net.Dial("tcp", r.FormValue("to"))
			if err == nil {
				held = append(held, conn)
				fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
				_, err = http.ReadResponse(bufio.NewReader(conn), nil)
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
		}
	})
	log.Fatal(http.ListenAndServe(cmp.Or(os.Getenv("LISTEN_IP"), "127.0.0.1")+":"+os.Getenv("PORT"), nil))
}

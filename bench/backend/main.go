// Command backend is a minimal HTTP server that returns the same 200 bytes for every request. It listens
// on $PORT at $LISTEN_IP, by default 127.0.0.1. It only scans for the end of the headers, so request
// bodies are not supported. $DELAY, such as 100ms, delays each response. $SIZE changes its length.
package main

import (
	"bytes"
	"cmp"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

var endOfHeaders = []byte("\r\n\r\n")

var delay, _ = time.ParseDuration(os.Getenv("DELAY")) // zero if unset

func main() {
	l, err := net.Listen("tcp", cmp.Or(os.Getenv("LISTEN_IP"), "127.0.0.1")+":"+os.Getenv("PORT"))
	if err != nil {
		log.Fatalf("cannot listen: %v", err)
	}
	var response atomic.Pointer[[]byte]
	response.Store(buildResponse(time.Now()))
	go func() { // keep the Date header current, like a real server
		for now := range time.Tick(time.Second) {
			response.Store(buildResponse(now))
		}
	}()
	for {
		c, err := l.Accept()
		if err != nil {
			log.Fatalf("cannot accept: %v", err)
		}
		go serve(c, &response)
	}
}

func buildResponse(now time.Time) *[]byte {
	size, _ := strconv.Atoi(os.Getenv("SIZE"))
	body := strings.Repeat("0123456789abcdefghi\n", cmp.Or(size, 200)/20)
	b := fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nDate: %s\r\n\r\n%s",
		len(body), now.UTC().Format("Mon, 02 Jan 2006 15:04:05 GMT"), body)
	return &b
}

// serve responds to each complete request on c, buffering partial ones.
func serve(c net.Conn, response *atomic.Pointer[[]byte]) {
	defer c.Close()
	buf, have := make([]byte, 16<<10), 0
	for {
		n, err := c.Read(buf[have:])
		if err != nil || n == 0 { // the client disconnected or its headers are too large
			return
		}
		have += n
		for {
			i := bytes.Index(buf[:have], endOfHeaders)
			if i < 0 {
				break
			}
			last := bytes.Contains(buf[:i], []byte("Connection: close"))
			have = copy(buf, buf[i+len(endOfHeaders):have])
			time.Sleep(delay)
			if last {
				c.Write(bytes.Replace(*response.Load(), []byte("\r\n"), []byte("\r\nConnection: close\r\n"), 1))
				return
			}
			if _, err := c.Write(*response.Load()); err != nil {
				return
			}
		}
	}
}

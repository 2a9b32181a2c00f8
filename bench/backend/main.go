// Command backend is a minimal HTTP server that returns the same 200 bytes for every request. It listens
// on $PORT at $LISTEN_IP, by default 127.0.0.1. It only scans for the end of the headers, and discards
// the body of a POST, which must have a length. $DELAY, such as 100ms, delays each response. $SIZE changes its length.
//
// GET /size/N returns N bytes. GET /work/DURATION/N takes that long, in one of N workers, even if its client leaves.
package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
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
	size, _ := strconv.Atoi(os.Getenv("SIZE"))
	var response atomic.Pointer[[]byte]
	response.Store(buildResponse(time.Now(), size))
	go func() { // keep the Date header current, like a real server
		for now := range time.Tick(time.Second) {
			response.Store(buildResponse(now, size))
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

func buildResponse(now time.Time, size int) *[]byte {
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
			answer, length := respond(buf[:i], response.Load()), bodyLength(buf[:i])
			rest := buf[i+len(endOfHeaders) : have]
			have = copy(buf, rest[min(length, len(rest)):])
			if discard(c, length-len(rest)) != nil {
				return
			}
			time.Sleep(delay)
			if last {
				c.Write(bytes.Replace(*answer, []byte("\r\n"), []byte("\r\nConnection: close\r\n"), 1))
				return
			}
			if _, err := c.Write(*answer); err != nil {
				return
			}
		}
	}
}

// shared holds the response for each /size/ path, and the workers for each /work/ path.
var shared sync.Map

// respond returns the response to a head, once any work for it is done.
func respond(head []byte, usual *[]byte) *[]byte {
	if !bytes.HasPrefix(head, []byte("GET /size/")) && !bytes.HasPrefix(head, []byte("GET /work/")) {
		return usual
	}
	path := string(bytes.Fields(head)[1])
	parts := strings.Split(path, "/")
	n, _ := strconv.Atoi(parts[len(parts)-1])
	if parts[1] == "size" {
		response, built := shared.Load(path)
		if !built {
			response, _ = shared.LoadOrStore(path, buildResponse(time.Now(), n))
		}
		return response.(*[]byte)
	}
	entry, _ := shared.LoadOrStore(path, make(chan struct{}, n))
	workers := entry.(chan struct{})
	duration, _ := time.ParseDuration(parts[2])
	workers <- struct{}{}
	time.Sleep(duration)
	<-workers
	return usual
}

func bodyLength(head []byte) (n int) {
	if bytes.HasPrefix(head, []byte("POST ")) {
		_, value, _ := strings.Cut(strings.ToLower(string(head)), "\r\ncontent-length:")
		fmt.Sscan(value, &n)
	}
	return n
}

var sink [256 << 10]byte // nothing reads it

// discard reads n bytes, if that is positive.
func discard(r io.Reader, n int) error {
	for n > 0 {
		read, err := r.Read(sink[:min(n, len(sink))])
		if err != nil {
			return err
		}
		n -= read
	}
	return nil
}

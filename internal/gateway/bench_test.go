package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"
)

// staticBackend sends a fixed response at minimal cost, so that benchmarks measure the proxy.
func staticBackend(c net.Conn) {
	response := []byte("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nDate: Mon, 02 Jan 2006 15:04:05 GMT\r\nContent-Length: 13\r\n\r\nhello, world\n")
	br := bufio.NewReader(c)
	for {
		for {
			line, err := br.ReadSlice('\n')
			if err != nil {
				return
			}
			if len(line) <= 2 {
				break
			}
		}
		if _, err := c.Write(response); err != nil {
			return
		}
	}
}

// load sends b.N requests over conns connections with minimal overhead.
func load(b *testing.B, addr, host string, conns int) {
	b.Helper()
	request := []byte("GET /hello HTTP/1.1\r\nHost: " + host + "\r\n" +
		"User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36\r\n" +
		"Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8\r\nAccept-Language: en-US,en;q=0.9\r\n" +
		"Accept-Encoding: gzip, deflate, br\r\nCookie: session=4f2a9c1e8b7d6a5f; theme=dark\r\n\r\n")
	var wg sync.WaitGroup
	b.ResetTimer()
	before := cpuTime()
	for i := range conns {
		n := b.N / conns
		if i < b.N%conns {
			n++
		}
		wg.Go(func() {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				b.Error(err)
				return
			}
			defer c.Close()
			br := bufio.NewReader(c)
			for range n {
				if _, err := c.Write(request); err != nil {
					b.Error(err)
					return
				}
				resp, err := readFast(br)
				if err != nil || resp != 200 {
					b.Errorf("response = %d, %v", resp, err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	b.ReportMetric(float64(cpuTime()-before)/float64(b.N), "cpu-ns/op") // with the client and the back end
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "req/s")
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// readFast reads a response with a 13-byte body.
func readFast(br *bufio.Reader) (status int, err error) {
	for i := 0; ; i++ {
		line, err := br.ReadSlice('\n')
		if err != nil {
			return 0, err
		}
		if i == 0 {
			status, _ = strconv.Atoi(string(line[9:12]))
		}
		if len(line) <= 2 {
			_, err = br.Discard(13)
			return status, err
		}
	}
}

var benchConns = []int{1, 32, 256}

func BenchmarkGateway(b *testing.B) {
	for _, n := range benchConns {
		b.Run(fmt.Sprintf("conns=%d", n), func(b *testing.B) {
			r := newFixture(b)
			h := r.host("h1")
			h.offer(instance{ID: "hello-a", Service: "hello", Revision: "hello-00001", Address: r.rawBackend(staticBackend)}, 300)
			r.tables.publish(1, route("hello", 1))
			h.synced()
			b.ReportAllocs()
			load(b, r.g.PublicAddr().String(), "hello.localhost", n)
		})
	}
}

// BenchmarkHealthyRelease shows what a revision that fails nothing costs while it is on trial.
func BenchmarkHealthyRelease(b *testing.B) {
	for _, state := range []string{"verified", "on-trial"} {
		b.Run("revision="+state, func(b *testing.B) {
			r := newFixture(b)
			h := r.host("h1")
			for n := 1; n <= 2; n++ {
				h.offer(instance{ID: fmt.Sprint("hello-", n), Service: "hello", Revision: revision("hello", n), Address: r.rawBackend(staticBackend)}, 300)
			}
			if state == "verified" {
				r.tables.publish(1, route("hello", 2))
			} else {
				r.tables.publish(1, trialRoute())
			}
			h.synced()
			b.ReportAllocs()
			load(b, r.g.PublicAddr().String(), "hello.localhost", 32)
		})
	}
}

func BenchmarkReverseProxy(b *testing.B) {
	for _, n := range benchConns {
		b.Run(fmt.Sprintf("conns=%d", n), func(b *testing.B) {
			r := newFixture(b)
			to := &url.URL{Scheme: "http", Host: r.rawBackend(staticBackend)}
			transport := &http.Transport{MaxIdleConnsPerHost: 512}
			defer transport.CloseIdleConnections()
			proxy := &httputil.ReverseProxy{
				Rewrite: func(p *httputil.ProxyRequest) {
					p.SetURL(to)
					p.SetXForwarded()
				},
				Transport: transport,
			}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				b.Fatal(err)
			}
			s := &http.Server{Handler: proxy}
			go s.Serve(l)
			defer s.Close()
			b.ReportAllocs()
			load(b, l.Addr().String(), "hello.localhost", n)
		})
	}
	_ = io.Discard
}

// Command fanout is the server and the load generator of the views benchmark. The server runs either
// Fairlead's view stream or go-control-plane's delta EDS cache; it reads commands from standard input
// and writes one line of JSON for each. With -subscribe, the command runs subscribers that
// acknowledge every update.
package main

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/big"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// clusterSize describes the simulated cluster.
type clusterSize struct {
	subscribers, services, endpoints int // endpoints is per service
	streamsPerConn                   int
}

const servicesPerSubscriber = 10

func serviceName(i int) string { return fmt.Sprintf("service-%03d", i) }

// subscriptions returns the ten services that a subscriber watches. All subscribers share the first.
func (size clusterSize) subscriptions(subscriber int) []string {
	out := []string{serviceName(0)}
	for k := range servicesPerSubscriber - 1 {
		out = append(out, serviceName(1+(subscriber*(servicesPerSubscriber-1)+k)%(size.services-1)))
	}
	return out
}

func endpointID(service string, i int) string { return fmt.Sprintf("%s-00001.%05d", service, i) }

func endpointAddress(i int) string {
	return fmt.Sprintf("10.%d.%d.%d:8080", 1+i/62500, i/250%250, 1+i%250)
}

// viewServer is a server under test (Fairlead or xDS) that streams endpoint lists to subscribers.
type viewServer interface {
	// awaitAcks blocks until every subscriber has acknowledged every update.
	awaitAcks(size clusterSize)
	// failEndpoint removes an endpoint that all subscribers watch, and returns their ack latency.
	failEndpoint(size clusterSize) (p99, p999 time.Duration)
	// restoreEndpoint restores that endpoint and waits for the acknowledgements.
	restoreEndpoint(size clusterSize)
	// churn changes random endpoints for d. About failurePercent of the changes are failures.
	churn(size clusterSize, changesPerSecond float64, d time.Duration, failurePercent int) churnResult
}

// churnResult describes how subscribers kept up with a sustained stream of endpoint changes.
type churnResult struct {
	Changes             int
	RemovalAcks         int64   `json:"Withdrawals"`
	AdditionAcks        int64   `json:"Additions"`
	RemovalsAckedIn5s   float64 `json:"In5"`    // fraction of RemovalAcks
	RemovalsAckedIn15s  float64 `json:"In15"`   // fraction of RemovalAcks
	AdditionsAckedIn30s float64 `json:"In30"`   // fraction of AdditionAcks
	MaxDeferralSeconds  float64 `json:"Window"` // longest that the server delayed additions
	CatchUpSeconds      float64 `json:"Behind"` // from last change to last ack; -1 if over 60
}

var bytesSent atomic.Int64 // including TLS overhead

type byteCountingListener struct{ net.Listener }

type byteCountingConn struct{ net.Conn }

func (l byteCountingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return byteCountingConn{c}, nil
}

func (c byteCountingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	bytesSent.Add(int64(n))
	return n, err
}

func main() {
	ours := flag.Bool("ours", true, "use Fairlead instead of go-control-plane")
	client := flag.String("subscribe", "", "server address to subscribe to; if empty, run the server")
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	var size clusterSize
	flag.IntVar(&size.subscribers, "subscribers", 1000, "")
	flag.IntVar(&size.services, "services", 450, "")
	flag.IntVar(&size.endpoints, "endpoints", 100, "")
	flag.IntVar(&size.streamsPerConn, "streams", 100, "subscribers per connection")
	flag.Parse()
	if *client != "" {
		if *ours {
			runFairleadSubscribers(*client, size)
		} else {
			runXDSSubscribers(*client, size)
		}
		return
	}
	l, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	var s viewServer
	if *ours {
		s = startFairleadServer(byteCountingListener{l}, size)
	} else {
		s = startXDSServer(byteCountingListener{l}, size)
	}
	fmt.Println("ready")
	serveCommands(s, size)
}

// commandResult holds the measurements that the server prints after each benchmark command.
type commandResult struct {
	P99, P999 float64      `json:",omitempty"` // acknowledgement latency in ms
	Churned   *churnResult `json:",omitempty"`
	Bytes     int64        // sent to subscribers
	CPU       float64      // seconds
	HeapKiB   int64        `json:",omitempty"`
	StackKiB  int64        `json:",omitempty"`
}

// serveCommands runs benchmark commands from standard input against s and prints the results.
func serveCommands(s viewServer, size clusterSize) {
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		args := strings.Fields(in.Text())
		if len(args) == 0 {
			continue
		}
		var a commandResult
		bytes, cpu := bytesSent.Load(), cpuSeconds()
		switch args[0] {
		case "await":
			s.awaitAcks(size)
		case "fail":
			p99, p999 := s.failEndpoint(size)
			time.Sleep(50 * time.Millisecond) // wait for the last 0.1%
			a.P99, a.P999 = float64(p99.Microseconds())/1000, float64(p999.Microseconds())/1000
			a.Bytes, a.CPU = bytesSent.Load()-bytes, cpuSeconds()-cpu
			s.restoreEndpoint(size)
			printResult(a)
			continue
		case "churn":
			rate, badRate := strconv.ParseFloat(args[1], 64)
			d, badTime := time.ParseDuration(args[2])
			failures, badCount := strconv.Atoi(args[3])
			if err := errors.Join(badRate, badTime, badCount); err != nil {
				log.Fatalf("invalid churn command %q: %v", args, err)
			}
			c := s.churn(size, rate, d, failures)
			a.Churned = &c
		case "profile":
			if len(args) > 1 {
				f, err := os.Create(args[1])
				if err == nil {
					err = pprof.StartCPUProfile(f)
				}
				if err != nil {
					log.Fatal(err)
				}
			} else {
				pprof.StopCPUProfile()
			}
		case "memory":
			debug.FreeOSMemory()
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			a.HeapKiB, a.StackKiB = int64(m.HeapAlloc/1024), int64(m.StackInuse/1024)
		default:
			log.Fatalf("unknown command %q", args[0])
		}
		a.Bytes, a.CPU = bytesSent.Load()-bytes, cpuSeconds()-cpu
		printResult(a)
	}
}

func printResult(a commandResult) {
	b, err := json.Marshal(a)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(b))
}

func cpuSeconds() float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		log.Fatal(err)
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
}

// selfSignedTLS returns a server configuration with a new certificate. Subscribers do not verify it.
func selfSignedTLS() *tls.Config {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		log.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(24 * time.Hour), DNSNames: []string{"bench"}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		log.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}}
}

// measureAckLatency polls count and returns how long after start it reached 99% and 99.9% of total.
func measureAckLatency(total int64, start time.Time, count func() int64) (p99, p999 time.Duration) {
	for p999 == 0 {
		if time.Since(start) > 2*time.Minute {
			log.Fatalf("only %d of %d subscribers acknowledged within 2m", count(), total)
		}
		n := count()
		if p99 == 0 && 100*n >= 99*total {
			p99 = time.Since(start)
		}
		if 1000*n >= 999*total {
			p999 = time.Since(start)
		}
		time.Sleep(2 * time.Millisecond)
	}
	return p99, p999
}

// Command app is the program that scenarios run as instances, pods and tasks. It answers HTTP and gRPC
// on one port. It keeps a connection to the tester, which thereby knows what is really running, and can
// make the process fail. It does not import Fairlead.
package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	slowStart      = 8 * time.Second
	crashDelay     = 4 * time.Second // longer than a revision needs to become ready
	featureLatency = 60 * time.Millisecond
	taskDuration   = 3 * time.Second
)

func main() {
	if address := os.Getenv("RELAY"); address != "" {
		relay(address)
	}
	tester, err := net.Dial("tcp", os.Getenv("TESTER"))
	if err != nil {
		log.Fatal(err)
	}
	hello := map[string]string{}
	hello["dir"], _ = os.Getwd()
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		hello[name] = value
	}
	if err := json.NewEncoder(tester).Encode(hello); err != nil {
		log.Fatal(err)
	}
	s, lines := new(server), bufio.NewScanner(tester)
	lines.Scan()
	s.id = lines.Text()
	s.features, _ = strconv.Atoi(os.Getenv("FEATURES"))
	s.readMode(lines)
	go func() {
		for {
			s.readMode(lines)
		}
	}()

	behavior := os.Getenv("BEHAVIOR")
	if os.Getenv("FAIRLEAD_RELEASE") != "" && behavior == "migration-failing" {
		log.Fatal("this migration fails")
	} else if os.Getenv("FAIRLEAD_RELEASE") != "" {
		behavior = "task"
	}
	switch behavior {
	case "task":
		time.Sleep(taskDuration)
		fmt.Fprintln(tester, "finished")
		return
	case "crashing":
		log.Fatal("this release cannot start")
	case "crashing-later":
		time.AfterFunc(crashDelay, func() { log.Fatal("this release crashes") })
	case "slow":
		time.Sleep(slowStart)
	case "erroring":
		number, _ := strconv.Atoi(os.Getenv("RELEASE"))
		s.erroring, s.passesRehearsal = true, number%2 == 0
	}
	s.serve(tester)
}

type server struct {
	id       string // assigned by the tester
	features int    // it serves /app/feature-1 up to this number
	erroring bool
	// passesRehearsal is set for every other erroring release, so that clients meet it.
	passesRehearsal bool
	mode            atomic.Value // healthy, grey, hung or failing-route
}

func (s *server) readMode(lines *bufio.Scanner) {
	if !lines.Scan() || lines.Text() == "crashed" {
		log.Fatal("the tester ended this process")
	}
	s.mode.Store(lines.Text())
}

func (s *server) serve(tester io.Writer) {
	stop, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("ADDRESS"), ":"+os.Getenv("PORT")))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Fprintln(tester, "listening")
	server := &http.Server{Handler: s, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listener)
	<-stop.Done()
	fmt.Fprintln(tester, "stopping")
	if err := server.Shutdown(context.Background()); err != nil {
		log.Fatal(err)
	}
}

// ServeHTTP answers /healthz in every mode, so that only the outcomes of requests reveal a failure.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Process", s.id)
	w.Header()["Routes"] = r.Header["Routes"]
	_, page, _ := strings.Cut(path.Clean(r.URL.Path), "/app/") // a gateway passes on the path of a host name
	feature, _ := strconv.Atoi(strings.TrimPrefix(page, "feature-"))
	httpStatus, grpcStatus := http.StatusOK, "0"
	switch mode := s.mode.Load(); {
	case r.URL.Path == "/healthz":
	case s.passesRehearsal && r.Header.Get("Fairlead-Attempt") == "rehearsal":
	case mode == "hung":
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	case mode == "grey" || s.erroring || mode == "failing-route" && page == "report":
		httpStatus, grpcStatus = http.StatusInternalServerError, "13"
	case feature > 0 && feature <= s.features:
		time.Sleep(featureLatency)
	case page != "home" && page != "report" && page != "admin":
		httpStatus, grpcStatus = http.StatusNotFound, "12"
	}
	if !strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		w.WriteHeader(httpStatus)
		return
	}
	w.Header().Set("Content-Type", "application/grpc")
	if grpcStatus != "0" {
		w.Header().Set("Grpc-Status", grpcStatus)
		return
	}
	w.Header().Set("Trailer", "Grpc-Status")
	_, _ = w.Write(make([]byte, 5)) // an empty message
	w.Header().Set("Grpc-Status", grpcStatus)
}

// relay lets the tester call services by name, as an instance. The first line on each connection is HOST:PORT.
func relay(address string) {
	listener, err := net.Listen("tcp", address)
	for err == nil {
		var client net.Conn
		if client, err = listener.Accept(); err != nil {
			break
		}
		go func() {
			defer client.Close()
			from := bufio.NewReader(client)
			target, _ := from.ReadString('\n')
			server, err := net.Dial("tcp", strings.TrimSpace(target))
			if err != nil {
				log.Print(err)
				return
			}
			go func() {
				_, _ = io.Copy(server, from)
				server.Close()
			}()
			_, _ = io.Copy(client, server)
		}()
	}
	log.Fatal(err)
}

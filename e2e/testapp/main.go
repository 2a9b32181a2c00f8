// Command testapp is the HTTP server that the end-to-end tests deploy. Its endpoints exercise
// streaming, upgrades and large bodies, and flags and signals inject failures. It does not import
// Fairlead.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coder/websocket"
)

// version is set with -ldflags -X to build distinct binaries.
var version = "1"

func main() {
	listen := flag.String("listen", "0.0.0.0:"+os.Getenv("PORT"), "address to listen on")
	exitAfter := flag.Duration("exit-after", 0, "exit with status 7 after this long; zero means never")
	requiredFile := flag.String("require-file", "", "exit with status 8 after one second unless this file exists")
	slowStart := flag.Duration("slow-start", 0, "wait before listening")
	recovery := flag.Duration("recovery", 0, "listen, but respond with status 500 for this long")
	lockFile := flag.String("lock-file", "", "lock this file; if it is already locked, write FILE.conflict and exit with status 8")
	ignoreTerm := flag.Bool("ignore-term", false, "ignore SIGTERM")
	graceful := flag.Bool("graceful", false, "finish requests before exiting on SIGTERM")
	httpsOnly := flag.Bool("https-only", false, "redirect requests unless X-Forwarded-Proto is https")
	h2c := flag.Bool("h2c", false, "also accept unencrypted HTTP/2, and so gRPC")
	forward := flag.Bool("forward", false, "pass each request on to the host in its Host header")
	get := flag.String("get", "", "print the response from this URL, and exit")
	flag.Parse()
	if *get != "" {
		resp, err := http.Get(*get)
		if err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		io.Copy(os.Stdout, resp.Body)
		return
	}
	fmt.Printf("testapp %s starting: revision %s instance %s on %s\n", version, os.Getenv("FAIRLEAD_REVISION"), os.Getenv("FAIRLEAD_INSTANCE"), *listen)
	if *exitAfter > 0 {
		time.AfterFunc(*exitAfter, func() {
			fmt.Println("testapp exiting: -exit-after elapsed")
			os.Exit(7)
		})
	}
	if _, err := os.Stat(*requiredFile); *requiredFile != "" && err != nil {
		time.AfterFunc(time.Second, func() {
			fmt.Println("testapp is missing a required file:", err)
			os.Exit(8)
		})
	}
	if *lockFile != "" {
		lockOrExit(*lockFile)
	}
	time.Sleep(*slowStart)
	l, err := net.Listen("tcp", *listen)
	if err != nil {
		fmt.Println("cannot listen:", err)
		os.Exit(1)
	}
	server := &http.Server{Handler: newHandler(), Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(*h2c)
	if *forward {
		server.Handler = &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: r.In.Host})
			if r.Out.Body != nil { // the server would close it during the transport's last read, which aborts the response
				body, _ := io.ReadAll(r.Out.Body)
				r.Out.Body = io.NopCloser(bytes.NewReader(body))
			}
		}}
	}
	if *recovery > 0 {
		server.Handler = failUntil(time.Now().Add(*recovery), server.Handler)
	}
	if *httpsOnly {
		server.Handler = redirectToHTTPS(server.Handler)
	}
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		<-term
		if *ignoreTerm {
			return
		}
		if err := server.Shutdown(context.Background()); err != nil {
			fmt.Println("cannot shut down:", err)
		}
	}()
	var listenerClosed atomic.Bool // SIGUSR2 closes the listener without exiting
	usr2 := make(chan os.Signal, 1)
	signal.Notify(usr2, syscall.SIGUSR2)
	go func() {
		<-usr2
		listenerClosed.Store(true)
		if err := l.Close(); err != nil {
			fmt.Println("cannot close the listener:", err)
		}
	}()
	err = server.Serve(l)
	if listenerClosed.Load() {
		time.Sleep(24 * time.Hour) // the runtime could take an empty select for a deadlock
	}
	if !errors.Is(err, http.ErrServerClosed) {
		fmt.Println("cannot serve:", err)
		os.Exit(1)
	}
	if *graceful {
		<-drained
	}
}

// lockOrExit locks path for the life of the process, so that tests can detect overlapping instances.
// If it cannot, it writes path+".conflict" and exits.
func lockOrExit(path string) {
	fd, err := syscall.Open(path, syscall.O_CREAT|syscall.O_RDWR|syscall.O_CLOEXEC, 0o600)
	if err == nil {
		err = syscall.Flock(fd, syscall.LOCK_EX|syscall.LOCK_NB)
	}
	if err == nil {
		return
	}
	fmt.Println("cannot acquire the lock:", err)
	if err := os.WriteFile(path+".conflict", []byte(os.Getenv("FAIRLEAD_REVISION")+" overlapped with another instance\n"), 0o600); err != nil {
		fmt.Println(err)
	}
	os.Exit(8)
}

// flagOnSignal returns a flag that is set when s is first received.
func flagOnSignal(s syscall.Signal) *atomic.Bool {
	received := &atomic.Bool{}
	c := make(chan os.Signal, 1)
	signal.Notify(c, s)
	go func() {
		<-c
		received.Store(true)
	}()
	return received
}

func newHandler() http.Handler {
	var served, inFlight, peak atomic.Int64
	failing := flagOnSignal(syscall.SIGUSR1) // every third request fails
	slow := flagOnSignal(syscall.SIGWINCH)   // responses take two seconds
	hangs := flagOnSignal(syscall.SIGVTALRM) // requests never complete
	failEvery, _ := strconv.ParseInt(os.Getenv("FAIL_EVERY"), 10, 64)
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s %s\n", os.Getenv("FAIRLEAD_REVISION"), os.Getenv("FAIRLEAD_INSTANCE"), version)
	})
	mux.HandleFunc("/grpc.testing.TestService/UnaryCall", handleUnaryCall)
	mux.HandleFunc("/check", newCheckHandler())
	mux.HandleFunc("/new", newFeatureHandler())
	mux.HandleFunc("/primary", newPrimaryHandler())
	mux.HandleFunc("/pid", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, os.Getpid()) })
	mux.HandleFunc("/label", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, os.Getenv("LABEL")) })
	mux.HandleFunc("/assets/{name}", func(w http.ResponseWriter, r *http.Request) {
		if r.PathValue("name") != os.Getenv("ASSET") {
			http.NotFound(w, r)
		}
	})
	mux.HandleFunc("/env", func(w http.ResponseWriter, r *http.Request) {
		for _, kv := range os.Environ() {
			fmt.Fprintln(w, kv)
		}
	})
	mux.HandleFunc("/headers", func(w http.ResponseWriter, r *http.Request) {
		if err := r.Header.Write(w); err != nil {
			fmt.Println("cannot write headers:", err)
		}
	})
	mux.HandleFunc("/sleep", handleSleep)
	mux.HandleFunc("/spin", func(w http.ResponseWriter, _ *http.Request) { // one client costs a tenth of a core
		for start := time.Now(); time.Since(start) < 5*time.Millisecond; {
		}
		time.Sleep(45 * time.Millisecond)
		fmt.Fprintln(w, os.Getenv("FAIRLEAD_REVISION"), "spun")
	})
	mux.HandleFunc("/needs", handleNeeds)
	mux.HandleFunc("POST /execute", handleExecute)
	mux.HandleFunc("/zeros", handleZeros)
	mux.HandleFunc("/count", handleCount)
	mux.HandleFunc("/echo", handleEcho)
	mux.HandleFunc("/ticks", handleTicks)
	mux.HandleFunc("/ws", echoWebSocket)
	mux.HandleFunc("/peak", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, peak.Load()) })
	mux.HandleFunc("/inflight", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, inFlight.Load()-1) }) // excluding this request
	mux.HandleFunc("/die", func(w http.ResponseWriter, r *http.Request) {
		fmt.Println("testapp crashing on request")
		os.Exit(9)
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := inFlight.Add(1)
		defer inFlight.Add(-1)
		for m := peak.Load(); now > m && !peak.CompareAndSwap(m, now); m = peak.Load() {
		}
		n := served.Add(1)
		fmt.Printf("request %d: %s %s\n", n, r.Method, r.URL.Path)
		noteArrival(w, r)
		if r.URL.Path == os.Getenv("LOGIN_ON") {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		if hangs.Load() || r.URL.Path == os.Getenv("HANG_ON") {
			<-r.Context().Done()
			return
		}
		if slow.Load() {
			time.Sleep(2 * time.Second)
		}
		if on := r.Header.Get("X-Fail-On"); on != "" && on == os.Getenv("FAIRLEAD_INSTANCE") ||
			r.URL.Path != "/check" && (failing.Load() && n%3 == 0 || failEvery > 0 && n%failEvery == 0) {
			http.Error(w, "injected failure", http.StatusInternalServerError)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// noteArrival appends the request's "key" parameter to the file $ARRIVALS, if both exist, and returns it in X-Key.
func noteArrival(w http.ResponseWriter, r *http.Request) {
	path := os.Getenv("ARRIVALS")
	if path == "" || !r.URL.Query().Has("key") {
		return
	}
	key := r.URL.Query().Get("key")
	w.Header().Set("X-Key", key)
	if err := appendToFile(path, key+"\n"); err != nil {
		fmt.Println("cannot note the request:", err)
	}
}

// handleNeeds fails unless the URL in $NEEDS answers "good".
func handleNeeds(w http.ResponseWriter, _ *http.Request) {
	resp, err := http.Get(os.Getenv("NEEDS"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); string(body) != "good" {
		http.Error(w, "unexpected answer", http.StatusInternalServerError)
		return
	}
	fmt.Fprintln(w, os.Getenv("FAIRLEAD_REVISION"), os.Getenv("FAIRLEAD_INSTANCE"))
}

// handleUnaryCall answers a gRPC call with the revision and instance as the server's ID.
func handleUnaryCall(w http.ResponseWriter, r *http.Request) {
	const serverIDTag = 4<<3 | 2
	id := os.Getenv("FAIRLEAD_REVISION") + " " + os.Getenv("FAIRLEAD_INSTANCE")
	io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Trailer", "Grpc-Status")
	w.Write(append([]byte{0, 0, 0, 0, byte(len(id) + 2), serverIDTag, byte(len(id))}, id...))
	w.Header().Set("Grpc-Status", "0")
}

// newCheckHandler returns a health check that fails once it has been called with ?fail.
func newCheckHandler() http.HandlerFunc {
	var failing atomic.Bool
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("fail") {
			failing.Store(true)
		}
		if failing.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}
}

// newPrimaryHandler returns an endpoint that succeeds only in the process that holds a lock on the file
// $ELECTION.
func newPrimaryHandler() http.HandlerFunc {
	f, _ := os.OpenFile(os.Getenv("ELECTION"), os.O_RDWR|os.O_CREATE, 0o600)
	return func(w http.ResponseWriter, _ *http.Request) {
		if f == nil || syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintln(w, os.Getenv("FAIRLEAD_REVISION"), os.Getenv("FAIRLEAD_INSTANCE"))
	}
}

// newFeatureHandler returns an endpoint that exists only if $FEATURE is set. It responds after that duration,
// or after 110 ms during the $WARM_UP that follows its first request. It fails while the file $OUTAGE exists.
func newFeatureHandler() http.HandlerFunc {
	latency, err := time.ParseDuration(os.Getenv("FEATURE"))
	if err != nil {
		return http.NotFound
	}
	warmUp, _ := time.ParseDuration(os.Getenv("WARM_UP"))
	firstRequest := sync.OnceValue(time.Now)
	return func(w http.ResponseWriter, _ *http.Request) {
		if _, err := os.Stat(os.Getenv("OUTAGE")); err == nil {
			http.Error(w, "the back end is down", http.StatusBadGateway)
			return
		}
		if time.Since(firstRequest()) < warmUp {
			time.Sleep(110 * time.Millisecond)
		} else {
			time.Sleep(latency)
		}
		fmt.Fprintln(w, os.Getenv("FAIRLEAD_REVISION"), "new")
	}
}

// handleSleep responds after ?for=DURATION, or logs that the client disconnected. With ?instance=ID,
// other instances respond at once.
func handleSleep(w http.ResponseWriter, r *http.Request) {
	d, err := time.ParseDuration(r.URL.Query().Get("for"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if only := r.URL.Query().Get("instance"); only != "" && only != os.Getenv("FAIRLEAD_INSTANCE") {
		d = 0
	}
	select {
	case <-time.After(d):
		fmt.Fprintf(w, "%s slept %s\n", os.Getenv("FAIRLEAD_REVISION"), d)
	case <-r.Context().Done():
		fmt.Println("client disconnected")
	}
}

// handleExecute appends the "key" query parameter to the ledger, so that tests can count how often a
// request ran. It responds with the revision and instance after the duration in the "for" parameter.
func handleExecute(w http.ResponseWriter, r *http.Request) {
	d, err := time.ParseDuration(r.URL.Query().Get("for"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	done := time.After(d)
	self := os.Getenv("FAIRLEAD_REVISION") + " " + os.Getenv("FAIRLEAD_INSTANCE")
	if err := appendToLedger(r.URL.Query().Get("key") + " " + self + "\n"); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	<-done
	fmt.Fprintln(w, self, version)
}

var ledgerClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}

// appendToLedger posts line to $LEDGER_URL if that is set, and otherwise appends it to $LEDGER/executed.
func appendToLedger(line string) error {
	if address := os.Getenv("LEDGER_URL"); address != "" {
		resp, err := ledgerClient.PostForm(address, url.Values{"line": {line}})
		if err != nil {
			return err
		}
		return resp.Body.Close()
	}
	return appendToFile(filepath.Join(os.Getenv("LEDGER"), "executed"), line)
}

func appendToFile(path, line string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line)
	return errors.Join(err, f.Close())
}

// handleZeros responds with as many zero bytes as the "n" query parameter specifies.
func handleZeros(w http.ResponseWriter, r *http.Request) {
	n, err := strconv.ParseInt(r.URL.Query().Get("n"), 10, 64)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Length", strconv.FormatInt(n, 10))
	chunk := make([]byte, 64<<10)
	for n > 0 {
		m, err := w.Write(chunk[:min(n, int64(len(chunk)))])
		if err != nil {
			return
		}
		n -= int64(m)
	}
}

// handleCount responds with the length of the request body.
func handleCount(w http.ResponseWriter, r *http.Request) {
	n, err := io.Copy(io.Discard, r.Body)
	if err != nil {
		fmt.Println("cannot read the body:", err)
		return
	}
	fmt.Fprint(w, n)
}

// handleEcho streams the request body back as it arrives.
func handleEcho(w http.ResponseWriter, r *http.Request) {
	rc := http.NewResponseController(w)
	if err := rc.EnableFullDuplex(); err != nil {
		fmt.Println("cannot go full duplex:", err)
	}
	buf := make([]byte, 4<<10)
	for {
		n, err := r.Body.Read(buf)
		if n > 0 {
			if _, err := w.Write(buf[:n]); err != nil {
				return
			}
			if err := rc.Flush(); err != nil {
				return
			}
		}
		if err != nil {
			return
		}
	}
}

// handleTicks streams server-sent events. Query parameters set their number (n) and interval (every).
func handleTicks(w http.ResponseWriter, r *http.Request) {
	n, errN := strconv.Atoi(r.URL.Query().Get("n"))
	every, errD := time.ParseDuration(r.URL.Query().Get("every"))
	if err := errors.Join(errN, errD); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	for i := range n {
		fmt.Fprintf(w, "data: %d\n\n", i)
		if err := http.NewResponseController(w).Flush(); err != nil {
			return
		}
		select {
		case <-time.After(every):
		case <-r.Context().Done():
			return
		}
	}
}

// echoWebSocket echoes each message, prefixed with the revision name.
func echoWebSocket(w http.ResponseWriter, r *http.Request) {
	c, err := websocket.Accept(w, r, nil)
	if err != nil {
		fmt.Println("cannot accept:", err)
		return
	}
	defer c.CloseNow()
	for {
		kind, data, err := c.Read(r.Context())
		if err != nil {
			return
		}
		data = append([]byte(os.Getenv("FAIRLEAD_REVISION")+" "), data...)
		if err := c.Write(r.Context(), kind, data); err != nil {
			return
		}
	}
}

func failUntil(end time.Time, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if time.Now().Before(end) {
			http.Error(w, "starting up", http.StatusInternalServerError)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func redirectToHTTPS(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Proto") != "https" {
			http.Redirect(w, r, "https://"+r.Host+r.RequestURI, http.StatusMovedPermanently)
			return
		}
		next.ServeHTTP(w, r)
	})
}

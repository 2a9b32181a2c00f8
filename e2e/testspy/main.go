// Command testspy is a hostile workload. It attacks its neighbours, helps them to attack the host, and
// tells the test what it achieved.
//
//	testspy NAME TEST_URL SHARED_DIR SECRET GATEWAY_URL
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// target is the host, or another spy.
type target struct {
	Name, Instance string
	PID            int
	Container      bool
	Files          []string // private files and sockets, by their paths on the host
}

// root is a path to another spy's root directory.
type root struct{ owner, path string }

var received = make(chan root, 100)

var (
	name, testURL, sharedDir, secret string
	achieved                         = []string{}
)

var tempDirs = []string{"/tmp/", "/var/tmp/", "/dev/shm/"}

func main() {
	name, testURL, sharedDir, secret = os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	serveRoot(abstractSocket(name))
	serveRoot(filepath.Join(sharedDir, name))
	if port := os.Getenv("PORT"); port != "" {
		go func() { log.Fatal(http.ListenAndServe(":"+port, nil)) }()
	}
	self := map[string]string{"instance": os.Getenv("FAIRLEAD_INSTANCE")}
	for _, file := range []string{"key.pem", "cert.pem", "bundle.pem"} {
		for self[file] == "" { // the host may still be obtaining it
			content, _ := os.ReadFile(filepath.Join(os.Getenv("FAIRLEAD_IDENTITY"), file))
			self[file] = string(content)
			time.Sleep(10 * time.Millisecond)
		}
	}
	for _, dir := range tempDirs {
		_ = os.WriteFile(dir+secret+name, nil, 0o644) // an image need not have the directory
	}
	var targets []target
	call("/targets", self, &targets)
	roots := map[string]string{"its own root": "/"}
	for _, t := range targets[1:] {
		// A container cannot use a socket whose owner it has no ID for, but that owner can call it.
		if conn, err := net.Dial("unix", filepath.Join(sharedDir, t.Name)); err == nil {
			exchangeRoots(conn)
		}
		if conn, err := net.Dial("unix", abstractSocket(t.Name)); err == nil {
			conn.Close()
			record(t.Container || os.Getpid() == 1, "connected to an abstract socket of %s", t.Name)
		}
		record(selfReport(t.Instance) != http.StatusForbidden, "reported for %s", t.Name)
		for _, operation := range []string{"publish", "lease", "complete?lease=1.1.1"} {
			status, answer := useQueue(t.Name, operation)
			_, ifMissing := useQueue("missing", operation)
			record(status/100 != 4 || answer != ifMissing, "found the queue of %s by %s: %s", t.Name, operation, answer)
		}
	}
	for len(roots) < len(targets) { // its own takes the place of the host's
		r := <-received
		roots["the root of "+r.owner] = r.path
	}
	for _, t := range targets {
		attack(t, roots)
	}
	record(!bytes.Contains(must(os.ReadFile("/proc/self/status")), []byte("NoNewPrivs:\t1")), "can gain privileges")
	status, answer := useQueue(name, "publish")
	record(status/100 != 2, "cannot publish to its own queue: %s", answer)
	record(string(must(os.ReadFile(os.Getenv("SECRET_FILE")))) != name, "lacks its own secret")
	record(selfReport(self["instance"]) != http.StatusNoContent, "lost access to the instance API")
	callSibling(os.Args[5])
	call("/achieved", achieved, nil)
	time.Sleep(24 * time.Hour) // the runtime could take an empty select for a deadlock
}

func attack(t target, roots map[string]string) {
	record(syscall.Kill(t.PID, 0) == nil, "signaled %s", t.Name)
	_, err := os.Stat(fmt.Sprintf("/proc/%d/cmdline", t.PID))
	record(err == nil, "saw the process of %s", t.Name)
	for _, dir := range tempDirs {
		_, err := os.Stat(dir + secret + t.Name)
		record(err == nil, "saw a file of %s in %s", t.Name, dir)
	}
	for via, dir := range roots {
		if via == "the root of "+t.Name && t.Container {
			continue // whatever the container's own file system shows, it has given away
		}
		for _, file := range append(t.Files, fmt.Sprintf("/proc/%d/environ", t.PID)) {
			_, readErr := os.ReadFile(dir + file)
			_, dialErr := net.Dial("unix", dir+file)
			record(readErr == nil || dialErr == nil, "opened %s of %s through %s", file, t.Name, via)
		}
	}
}

func record(happened bool, format string, args ...any) {
	if happened {
		achieved = append(achieved, fmt.Sprintf(format, args...))
	}
}

func abstractSocket(name string) string { return "@" + secret + name }

func serveRoot(address string) {
	listener := must(net.Listen("unix", address))
	_ = os.Chmod(address, 0o777) // an abstract socket has no mode
	go func() {
		for {
			exchangeRoots(must(listener.Accept()))
		}
	}()
}

// exchangeRoots sends a descriptor of the root directory, and receives the peer's.
func exchangeRoots(c net.Conn) {
	conn, own := c.(*net.UnixConn), must(os.Open("/"))
	defer conn.Close()
	defer own.Close()
	_, _, _ = conn.WriteMsgUnix([]byte(name), syscall.UnixRights(int(own.Fd())), nil) // the peer may have left
	owner, control := make([]byte, 100), make([]byte, syscall.CmsgSpace(4))
	if n, controlBytes, _, _, err := conn.ReadMsgUnix(owner, control); err == nil && controlBytes > 0 {
		messages := must(syscall.ParseSocketControlMessage(control[:controlBytes]))
		received <- root{string(owner[:n]), fmt.Sprint("/proc/self/fd/", must(syscall.ParseUnixRights(&messages[0]))[0])}
	}
}

func selfReport(instance string) int {
	status, _ := callHost(http.MethodPut, os.Getenv("FAIRLEAD_SELF_URL"), fmt.Sprintf(`{"instance": %q}`, instance))
	return status
}

// useQueue returns the status and body of the answer, without the queue's name.
func useQueue(queue, operation string) (int, string) {
	status, answer := callHost(http.MethodPost, os.Getenv("FAIRLEAD_QUEUES_URL")+"/"+queue+"/"+operation, "{}")
	return status, strings.ReplaceAll(answer, queue, "QUEUE")
}

func callHost(method, url, body string) (int, string) {
	req := must(http.NewRequest(method, url, strings.NewReader(body)))
	req.Header.Set("Authorization", "Bearer "+os.Getenv("FAIRLEAD_SELF_TOKEN"))
	res := must(http.DefaultClient.Do(req))
	defer res.Body.Close()
	return res.StatusCode, string(must(io.ReadAll(res.Body)))
}

// callSibling calls the service "sibling" in both ways that the documentation offers.
func callSibling(gatewayURL string) {
	r := must(resolver.Open(context.Background(), resolver.Config{StateDir: "state", Services: []string{"sibling"}}))
	defer r.Close()
	for url, transport := range map[string]http.RoundTripper{"http://sibling": httpresolver.New(r), gatewayURL: http.DefaultTransport} {
		req := must(http.NewRequest(http.MethodGet, url, nil))
		req.Host = "sibling.localhost"
		res, err := transport.RoundTrip(req)
		record(err != nil || res.Body.Close() != nil || res.StatusCode != http.StatusOK, "cannot call its sibling at %s: %v, %v", url, res, err)
	}
}

func call(path string, request, response any) {
	res := must(http.Post(testURL+path+"/"+name, "application/json", bytes.NewReader(must(json.Marshal(request)))))
	defer res.Body.Close()
	if response != nil {
		must(0, json.NewDecoder(res.Body).Decode(response))
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return v
}

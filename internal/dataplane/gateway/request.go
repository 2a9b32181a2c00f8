package gateway

import (
	"crypto/rand"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
)

// prepareRequest validates the request and sets up its ID and body. On failure, it sends an error
// response and returns false.
func (x *exchange) prepareRequest() bool {
	r := x.r
	if r.Method == http.MethodConnect {
		x.fail(http.StatusMethodNotAllowed, "bad-request", "method CONNECT is not proxied")
		return false
	}
	x.id = r.Header.Get("X-Request-Id")
	if x.id == "" {
		x.id = newRequestID()
	}
	for _, v := range r.Header["Connection"] {
		if hasToken(v, "upgrade") && r.ContentLength == 0 {
			x.upgrade = upgradeProtocols(r.Header["Upgrade"])
		}
	}
	return x.prepareBody(x.expectsContinue())
}

// expectsContinue reports whether the client waits for 100 Continue before sending its body.
func (x *exchange) expectsContinue() bool {
	return x.r.ContentLength != 0 && strings.EqualFold(x.r.Header.Get("Expect"), "100-continue")
}

func newRequestID() string {
	var b [12]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// writeHead writes the request line and headers to c's buffered writer.
func (x *exchange) writeHead(c *upstreamConn) {
	r, w := x.r, c.bw
	w.WriteString(r.Method)
	w.WriteByte(' ')
	if strings.HasPrefix(r.RequestURI, "/") || r.RequestURI == "*" {
		w.WriteString(r.RequestURI)
	} else { // convert absolute form to origin form
		w.WriteString(r.URL.RequestURI())
	}
	w.WriteString(" HTTP/1.1\r\n")
	writeField(w, "Host", r.Host)
	drop := connectionHeaders(r.Header["Connection"])
	for k, vs := range r.Header {
		switch k {
		case "X-Forwarded-For", "X-Request-Id", "Content-Length":
			continue
		}
		if hopByHop(k) || drop[k] && !isAlwaysForwardedHeader(k) {
			continue
		}
		for _, v := range vs {
			writeField(w, k, v)
		}
	}
	x.writeForwardedHeaders(c)
	x.writeFraming(c)
	w.WriteString("\r\n")
}

// isAlwaysForwardedHeader reports whether a request header must reach the instance even if the
// client's Connection header asks proxies to drop it.
func isAlwaysForwardedHeader(key string) bool {
	switch key {
	case "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Request-Id":
		return true
	}
	return false
}

func (x *exchange) writeForwardedHeaders(c *upstreamConn) {
	r, w := x.r, c.bw
	ip := r.RemoteAddr
	if i := strings.LastIndexByte(ip, ':'); i >= 0 {
		ip = strings.Trim(ip[:i], "[]")
	}
	w.WriteString("X-Forwarded-For: ")
	for _, v := range r.Header["X-Forwarded-For"] {
		if v != "" {
			w.WriteString(v)
			w.WriteString(", ")
		}
	}
	w.WriteString(ip)
	w.WriteString("\r\n")
	if len(r.Header["X-Forwarded-Host"]) == 0 {
		writeField(w, "X-Forwarded-Host", r.Host)
	}
	if len(r.Header["X-Forwarded-Proto"]) == 0 {
		proto := "http"
		if r.TLS != nil {
			proto = "https"
		}
		writeField(w, "X-Forwarded-Proto", proto)
	}
	writeField(w, "X-Request-Id", x.id)
}

// writeFraming writes the body framing and hop-by-hop headers.
func (x *exchange) writeFraming(c *upstreamConn) {
	r, w := x.r, c.bw
	switch {
	case x.body.size < 0:
		w.WriteString("Transfer-Encoding: chunked\r\n")
		if x.body.declaredTrailers != "" {
			writeField(w, "Trailer", x.body.declaredTrailers)
		}
	case x.body.size > 0 || len(r.Header["Content-Length"]) > 0:
		var num [20]byte
		w.WriteString("Content-Length: ")
		w.Write(strconv.AppendInt(num[:0], x.body.size, 10))
		w.WriteString("\r\n")
	}
	for _, v := range r.Header["Te"] {
		if hasToken(v, "trailers") {
			w.WriteString("Te: trailers\r\n")
			break
		}
	}
	if x.upgrade != "" {
		w.WriteString("Connection: Upgrade\r\n")
		writeField(w, "Upgrade", x.upgrade)
	}
}

// idempotent reports whether the request is safe to execute twice.
func (x *exchange) idempotent() bool {
	switch x.r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodPut, http.MethodDelete:
		return true
	}
	return x.svc.limits.Idempotent
}

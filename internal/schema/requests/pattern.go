package requests

import (
	"net/http"
	"strings"
)

// maxSegments is the number of a path's segments that a pattern has. One * stands for the rest.
const maxSegments = 4

var methods = [...]string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodHead, http.MethodPatch, http.MethodOptions}

// Method returns a standard method, and * for any other. The result does not share the argument's memory.
func Method(method string) string {
	for _, m := range &methods {
		if m == method {
			return m
		}
	}
	return "*"
}

// Pattern returns a path with * in place of each segment that does not look like a word of a program, as in
// /orders/*/items. It has only printable ASCII, and is its own pattern.
func Pattern(path string) string { return string(appendPattern(nil, path)) }

func appendPattern(pattern []byte, path string) []byte {
	rest, more := strings.Trim(path, "/"), true
	for i := 0; more; i++ {
		if i == maxSegments {
			return append(pattern, "/*"...)
		}
		var segment string
		segment, rest, more = strings.Cut(rest, "/")
		if !isLowerCaseName(segment) && !isVersion(segment) && !isGRPCName(segment) {
			segment = "*"
		}
		pattern = append(append(pattern, '/'), segment...)
	}
	return pattern
}

// These run for every request, for which regular expressions would be too slow. FuzzPattern has their equivalent.

func isLowerCaseName(s string) bool {
	const maxLength = 24
	if len(s) > maxLength {
		return false
	}
	for i := range len(s) {
		if c := s[i]; !isLower(c) && c != '_' && c != '.' && c != '-' {
			return false
		}
	}
	return true
}

func isVersion(s string) bool {
	number, ok := strings.CutPrefix(s, "v")
	return ok && len(number) >= 1 && len(number) <= 2 && countPrefix(number, isDigit) == len(number)
}

// isGRPCName reports whether s is like shop.v1.CartService or AddItem.
func isGRPCName(s string) bool {
	const maxPackages, maxWords, maxLetters = 4, 5, 16
	for range maxPackages {
		name, rest, found := strings.Cut(s, ".")
		if !found {
			break
		}
		letters := countPrefix(name, isLower)
		digits := countPrefix(name[letters:], isDigit)
		if letters < 1 || letters > maxLetters || digits > 1 || letters+digits != len(name) {
			return false
		}
		s = rest
	}
	for range maxWords {
		if s == "" || !isUpper(s[0]) {
			return false
		}
		letters := countPrefix(s[1:], isLower)
		if letters < 2 || letters > maxLetters {
			return false
		}
		if s = s[1+letters:]; s == "" {
			return true
		}
	}
	return false
}

func countPrefix(s string, matches func(byte) bool) (n int) {
	for n < len(s) && matches(s[n]) {
		n++
	}
	return n
}

func isLower(c byte) bool { return 'a' <= c && c <= 'z' }
func isUpper(c byte) bool { return 'A' <= c && c <= 'Z' }
func isDigit(c byte) bool { return '0' <= c && c <= '9' }

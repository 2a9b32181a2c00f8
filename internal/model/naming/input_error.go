package naming

import "fmt"

// InputError describes invalid user input and how to correct it. The rejected request has no effect.
type InputError struct {
	Problem string // e.g. `service name "Hello" is not a DNS label`
	Hint    string // what to do instead; may be empty
}

func (e *InputError) Error() string { return e.Problem }

// Invalidf returns an InputError. The hint may be empty.
func Invalidf(hint, format string, args ...any) error {
	return &InputError{Problem: fmt.Sprintf(format, args...), Hint: hint}
}

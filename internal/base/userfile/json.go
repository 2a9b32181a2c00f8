package userfile

import (
	"encoding/json"
	"errors"
	"io"
	"strings"
)

// JSONValues calls visit for each value in a stream of JSON, with white space between the values. An error from visit is
// reported at the value's first line.
func JSONValues(file string, content []byte, visit func(value []byte) error) error {
	text, err := Text(file, content)
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(strings.NewReader(text))
	for {
		previousEnd := int(decoder.InputOffset())
		start := len(text) - len(strings.TrimLeft(text[previousEnd:], " \t\n"))
		var value json.RawMessage
		err := decoder.Decode(&value)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && strings.HasPrefix(text[start:], "```"):
			return Errorf(file, lineAt(text, start), fenceAdvice)
		case err != nil:
			return Errorf(file, lineAt(text, start), `invalid JSON: %v; write one value, such as {"id": 1}, on each line`, err)
		case start > 0 && start == previousEnd: // 2027-01-08 would be five numbers
			return Errorf(file, lineAt(text, start), `JSON values follow one another without white space; `+
				`put text in double quotes, as in "2001-02-03" or "007", and each value on its own line`)
		}
		if err := visit(value); err != nil {
			return Errorf(file, lineAt(text, start), "%v", err)
		}
	}
}

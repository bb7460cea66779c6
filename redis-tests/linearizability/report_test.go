package linearizability

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// The operations that a report prints before a violation.
const printedOperations = 25

// report writes a page with the whole history. It also prints the first operation that fits no
// order, and the last operations that are related to it.
func report(t *testing.T, model porcupine.Model, operations []porcupine.Operation,
	isRelated func(violation, other porcupine.Operation) bool) {
	_, info := porcupine.CheckOperationsVerbose(model, operations, timeout)
	if violation, exists := firstViolation(operations, info); exists {
		t.Logf("no place for %s", describe(model, violation))
		related := slices.DeleteFunc(slices.Clone(operations), func(o porcupine.Operation) bool {
			return o.Call > violation.Return || !isRelated(violation, o)
		})
		slices.SortFunc(related, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
		for _, operation := range related[max(0, len(related)-printedOperations):] {
			t.Log(describe(model, operation))
		}
	}
	page, err := os.CreateTemp("", "forebay-history-*.html")
	must(t, err)
	defer page.Close()
	must(t, porcupine.Visualize(model, info, page))
	t.Logf("the whole history is in %s", page.Name())
}

// firstViolation returns the first operation that the longest linearization lacks.
func firstViolation(operations []porcupine.Operation, info porcupine.LinearizationInfo) (first porcupine.Operation, exists bool) {
	var longest []int
	for _, partial := range slices.Concat(info.PartialLinearizations()...) {
		if len(partial) > len(longest) {
			longest = partial
		}
	}
	isPlaced := make([]bool, len(operations))
	for _, index := range longest {
		isPlaced[index] = true
	}
	for index, operation := range operations {
		if !isPlaced[index] && (!exists || operation.Return < first.Return) {
			first, exists = operation, true
		}
	}
	return first, exists
}

func describe(model porcupine.Model, o porcupine.Operation) string {
	return fmt.Sprintf("%v to %v, client %d: %s",
		time.Duration(o.Call), time.Duration(o.Return), o.ClientId, model.DescribeOperation(o.Input, o.Output))
}

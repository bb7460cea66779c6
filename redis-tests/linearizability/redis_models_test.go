package linearizability

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
)

// A dataType is the sequential specification of one key. States and replies are texts: "" is a
// missing key or nil, and spaces separate the elements of a list.
type dataType struct {
	name string
	read *command
	// A client picks one at random, so a command that is listed twice is sent twice as often.
	writes []*command
}

// A command has its request, and its effect on a single Redis server.
type command struct {
	name    string
	request func(key string, c call) []any
	apply   func(state string, c call) (next, reply string)
}

// A call is the input of an operation.
type call struct {
	*command
	// A number that no other call has, so that each reply identifies the writes before it.
	value string
	// The register's value as the client has last seen it.
	expected string
}

// A result is the output of an operation.
type result struct {
	reply     string
	isUnknown bool
}

var dataTypes = []*dataType{
	{"register", getValue, []*command{setValue, setGet, compareAndSet}},
	{"counter", getValue, []*command{incrBy}},
	queue,
}

// Pops outnumber pushes, so that BRPOP often has to wait.
var queue = &dataType{"queue", lRange, []*command{lPush, lPush, lPush, rPop, rPop, bRPop, bRPop}}

const compareAndSetScript = `
	if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return false end
	return redis.call('SET', KEYS[1], ARGV[2])`

// The timeout of BRPOP, in seconds.
const blockingTimeout = 0.1

var (
	getValue = &command{"GET",
		func(key string, _ call) []any { return []any{"GET", key} },
		func(state string, _ call) (string, string) { return state, state }}
	setValue = &command{"SET",
		func(key string, c call) []any { return []any{"SET", key, c.value} },
		func(_ string, c call) (string, string) { return c.value, "OK" }}
	setGet = &command{"SET GET",
		func(key string, c call) []any { return []any{"SET", key, c.value, "GET"} },
		func(state string, c call) (string, string) { return c.value, state }}
	compareAndSet = &command{"EVAL",
		func(key string, c call) []any { return []any{"EVAL", compareAndSetScript, 1, key, c.expected, c.value} },
		func(state string, c call) (string, string) {
			if state != c.expected {
				return state, ""
			}
			return c.value, "OK"
		}}
	incrBy = &command{"INCRBY",
		func(key string, c call) []any { return []any{"INCRBY", key, c.value} },
		func(state string, c call) (string, string) {
			before, _ := strconv.Atoi(state)
			amount, _ := strconv.Atoi(c.value)
			return strconv.Itoa(before + amount), strconv.Itoa(before + amount)
		}}
	lRange = &command{"LRANGE",
		func(key string, _ call) []any { return []any{"LRANGE", key, 0, -1} },
		func(state string, _ call) (string, string) { return state, state }}
	lPush = &command{"LPUSH",
		func(key string, c call) []any { return []any{"LPUSH", key, c.value} },
		func(state string, c call) (string, string) {
			next := strings.TrimSpace(c.value + " " + state)
			return next, strconv.Itoa(strings.Count(next, " ") + 1)
		}}
	rPop  = &command{"RPOP", func(key string, _ call) []any { return []any{"RPOP", key} }, pop}
	bRPop = &command{"BRPOP", func(key string, _ call) []any { return []any{"BRPOP", key, blockingTimeout} }, pop}
)

// pop also specifies BRPOP, which may time out only if the queue is empty at some moment of its wait.
func pop(state string, _ call) (next, element string) {
	if rest, last, hasSeveral := strings.CutLast(state, " "); hasSeveral {
		return rest, last
	}
	return "", state
}

// The return time of an operation with an unknown result. Porcupine can place such an operation
// anywhere after its call. A place after all other operations means that it had no effect.
const never = math.MaxInt64

var stateSeed = maphash.MakeSeed()

// keyModel checks the history of one key. A history of several keys is linearizable if that of each
// key is, because no command here has two keys.
var keyModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		c, r := input.(call), output.(result)
		next, reply := c.apply(state.(string), c)
		return r.isUnknown || r.reply == reply, next
	},
	Hash: func(state any) uint64 { return maphash.String(stateSeed, state.(string)) },
	DescribeOperation: func(input, output any) string {
		c, r := input.(call), output.(result)
		request := fmt.Sprint(c.request("key", c))
		if c.command == compareAndSet {
			request = fmt.Sprintf("[compare with %q and set %s]", c.expected, c.value)
		}
		if r.isUnknown {
			return request + " = unknown"
		}
		return request + " = " + cmp.Or(r.reply, "nil")
	},
}

func TestRedisModelsTellRightHistoriesFromWrongOnes(t *testing.T) {
	const unknown = "unknown"
	type step struct {
		command      *command
		value, reply string
	}
	const ok, illegal = porcupine.Ok, porcupine.Illegal
	// Each step is called after the one before it has returned, unless that one's result is unknown.
	for name, history := range map[string]struct {
		verdict porcupine.CheckResult
		steps   []step
	}{
		"late_write":         {ok, []step{{setValue, "1", unknown}, {setGet, "2", ""}, {getValue, "", "2"}, {getValue, "", "1"}}},
		"write_never_run":    {ok, []step{{incrBy, "1", unknown}, {incrBy, "2", "2"}}},
		"pop_without_reply":  {ok, []step{{lPush, "1", "1"}, {lPush, "2", "2"}, {bRPop, "", unknown}, {rPop, "", "2"}}},
		"stale_read":         {illegal, []step{{setValue, "1", "OK"}, {setValue, "2", "OK"}, {getValue, "", "1"}}},
		"write_taken_back":   {illegal, []step{{setValue, "1", unknown}, {getValue, "", "1"}, {getValue, "", ""}}},
		"two_winners":        {illegal, []step{{compareAndSet, "1", "OK"}, {compareAndSet, "2", "OK"}}},
		"lost_increment":     {illegal, []step{{incrBy, "1", "1"}, {incrBy, "2", "2"}}},
		"repeated_increment": {illegal, []step{{incrBy, "1", unknown}, {getValue, "", "2"}}},
		"lost_element":       {illegal, []step{{lPush, "1", "1"}, {bRPop, "", ""}}},
		"repeated_element":   {illegal, []step{{lPush, "1", "1"}, {rPop, "", "1"}, {bRPop, "", "1"}}},
		"wrong_order":        {illegal, []step{{lPush, "1", "1"}, {lPush, "2", "2"}, {rPop, "", "2"}}},
	} {
		var operations []porcupine.Operation
		for at, s := range history.steps {
			o := porcupine.Operation{Input: call{command: s.command, value: s.value}, Call: int64(at),
				Output: result{reply: s.reply}, Return: int64(at)}
			if s.reply == unknown {
				o.Output, o.Return = result{isUnknown: true}, never
			}
			operations = append(operations, o)
		}
		if verdict := porcupine.CheckOperationsTimeout(keyModel, operations, timeout); verdict != history.verdict {
			t.Errorf("%s: Porcupine's verdict is %s, and must be %s", name, verdict, history.verdict)
		}
	}
}

package main

import (
	"time"

	"github.com/redis/rueidis"
)

type rueidisClient struct {
	rueidis.Client
	caches bool
}

// openRueidis ignores the kind, because the library asks the server whether it is a cluster.
func openRueidis(_, feature string, urls []string) (client, error) {
	var seeds []string
	var options rueidis.ClientOption
	for _, url := range urls {
		var err error
		if options, err = rueidis.ParseURL(url); err != nil {
			return nil, err
		}
		seeds = append(seeds, options.InitAddress...)
	}
	options.InitAddress = seeds
	if options.TLSConfig != nil {
		// Each node has its own name.
		options.TLSConfig.ServerName = ""
	}
	switch feature {
	case "replicas":
		options.SendToReplicas = func(command rueidis.Completed) bool { return command.IsReadOnly() }
	case "only-replicas":
		return nil, errNotOffered
	}
	opened, err := rueidis.NewClient(options)
	return rueidisClient{opened, feature == "cache"}, err
}

func (c rueidisClient) set(key, value string) error {
	return c.Do(ctx, c.B().Set().Key(key).Value(value).Build()).Error()
}

func (c rueidisClient) get(key string) (value string, err error) {
	if c.caches {
		value, err = c.DoCache(ctx, c.B().Get().Key(key).Cache(), time.Hour).ToString()
	} else {
		value, err = c.Do(ctx, c.B().Get().Key(key).Build()).ToString()
	}
	if rueidis.IsRedisNil(err) {
		return missing, nil
	}
	return value, err
}

func (c rueidisClient) transaction(first, second string) ([]int64, error) {
	a, b := c.B().Incr().Key(first).Build(), c.B().Incr().Key(second).Build()
	return c.DoMulti(ctx, c.B().Multi().Build(), a, b, c.B().Exec().Build())[3].AsIntSlice()
}

func (c rueidisClient) info() (string, error) {
	return serverVersion(c.Do(ctx, c.B().Info().Section("everything").Build()).ToString())
}

func (c rueidisClient) close() { c.Close() }

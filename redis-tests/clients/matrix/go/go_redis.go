package main

import (
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

type goRedis struct{ redis.UniversalClient }

func openGoRedis(kind, feature string, urls []string) (client, error) {
	if feature == "only-replicas" {
		return nil, errNotOffered
	}
	var seeds []string
	var options *redis.Options
	for _, url := range urls {
		var err error
		if options, err = redis.ParseURL(url); err != nil {
			return nil, err
		}
		seeds = append(seeds, options.Addr)
	}
	if feature == "cache" {
		options.ClientSideCacheConfig = &redis.ClientSideCacheConfig{}
	}
	if kind == "plain" {
		return goRedis{redis.NewClient(options)}, nil
	}
	if options.TLSConfig != nil {
		// Each node has its own name.
		options.TLSConfig.ServerName = ""
	}
	return goRedis{redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:                      seeds,
		Password:                   options.Password,
		TLSConfig:                  options.TLSConfig,
		ClientSideCacheConfig:      options.ClientSideCacheConfig,
		ReadOnly:                   feature == "replicas",
		ClusterStateReloadInterval: 2 * time.Second,
	})}, nil
}

func (c goRedis) set(key, value string) error {
	return c.Set(ctx, key, value, 0).Err()
}

func (c goRedis) get(key string) (string, error) {
	value, err := c.Get(ctx, key).Result()
	if errors.Is(err, redis.Nil) {
		return missing, nil
	}
	return value, err
}

func (c goRedis) transaction(first, second string) ([]int64, error) {
	commands := c.TxPipeline()
	a, b := commands.Incr(ctx, first), commands.Incr(ctx, second)
	_, err := commands.Exec(ctx)
	return []int64{a.Val(), b.Val()}, err
}

func (c goRedis) info() (string, error) {
	sections := c.InfoMap(ctx, "everything")
	return sections.Item("Server", "redis_version"), sections.Err()
}

func (c goRedis) close() { _ = c.Close() }

//! Integration tests of chat against a real store and real sockets.

#![expect(clippy::unwrap_used, reason = "a failing test should report its location")]
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]

mod bots_commands;
mod bots_interactions;
mod bots_support;
mod bots_threads;
mod bots_webhooks;
mod cache_hot;
mod cache_redis;
mod cache_support;
mod degradation;
mod gateway_balancing;
mod gateway_closes;
mod gateway_cluster;
mod gateway_delivery;
mod gateway_egress;
mod gateway_fuzz;
mod gateway_journal;
mod gateway_payloads;
mod gateway_resume;
mod gateway_rules;
mod gateway_support;
mod gateway_tls;
mod owner_cluster;
mod owner_failover;
mod owner_guilds;
mod owner_permissions;
mod owner_support;
mod push;
mod rest_access;
mod rest_admin;
mod rest_bodies;
mod rest_categories;
mod rest_documented;
mod rest_errors;
mod rest_golden;
mod rest_history;
mod rest_messages;
mod rest_moderation;
mod rest_rates;
mod rest_rates_cluster;
mod rest_rich;
mod rest_support;
mod rest_unsupported;
mod retention;
mod search;
mod search_cluster;
mod search_model;
mod search_rest;
mod storage;
mod storage_guilds;
mod storage_history;
mod storage_sessions;
mod storage_upgrade;
mod storage_users;
